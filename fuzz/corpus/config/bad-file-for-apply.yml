members: [n1, n2]
settings: {ttl: 10}
roles:
  app:
    password: secret123456
    in_roles: [readers]
    connection_limit: 5
    createdb: true
databases:
  app: {owner: app}
