INSERT INTO mixed (n, doc, tags, p)
SELECT g, CASE WHEN g % 500 = 0 THEN (SELECT string_agg(md5((g * h)::text), '') FROM generate_series(1, 400) h) END,
    ARRAY[g % 97, g % 13], point(g, g % 50)
FROM generate_series(1, 5000) g;
INSERT INTO far (v) SELECT md5(g::text) FROM generate_series(1, 2000) g;
INSERT INTO part SELECT FROM generate_series(1, 2000);
INSERT INTO unlogged SELECT FROM generate_series(1, 500);
SELECT lo_from_bytea(0, convert_to(repeat(md5(random()::text), 2000), 'UTF8')) FROM generate_series(1, 5);
DELETE FROM mixed WHERE id % 7 = 0;
VACUUM (FREEZE) mixed, far, part;
-- This creates multixacts.
BEGIN;
SELECT count(*) FROM (SELECT FROM mixed WHERE id % 11 = 0 FOR SHARE) locked;
SAVEPOINT later;
UPDATE mixed SET n = n + 1 WHERE id % 22 = 0;
COMMIT;
BEGIN;
UPDATE mixed SET n = -1 WHERE id % 5 = 0;
ROLLBACK;
