-- It can log in when you have given it a password: docker compose exec proxy howdah psql -- -c '\password admin'
CREATE ROLE admin LOGIN CREATEROLE CREATEDB;
