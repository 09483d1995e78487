SELECT count(*) FROM flights;
SELECT COUNT(*) AS count, AVG(delay) AS avg_delay FROM departures e
  WHERE e.flight = 1 AND e.event->>'origin' = 'JFK'
    AND e.timestamp >= '2013-01-02' AND e.timestamp <= '2013-01-03';
SELECT * FROM flights WHERE key = 'N730MQ' ORDER BY "offset";
SELECT *, key FROM flights WHERE id = '13b17c6a-4a4b-5c72-af24-415fea12ec96';
SELECT type, count(*), avg((data->>'dep_delay_min')::int) FROM flights GROUP BY 1 ORDER BY 1;
SELECT partition, min("offset"), max("offset"), max(timestamp) FROM flights GROUP BY 1 ORDER BY 1;
SELECT id FROM flights WHERE partition IN (1, 4) AND "offset" BETWEEN 10 AND 14 ORDER BY id;
SELECT count(DISTINCT key), count(key), count(*) FILTER (WHERE type LIKE '%cancelled') FROM flights;
SELECT carrier, count(*) FROM departures GROUP BY 1 HAVING avg(delay) > 5 ORDER BY count DESC, 1;
SELECT origin, carrier, sum(delay) FROM departures GROUP BY ROLLUP (origin, carrier) ORDER BY 1, 2;
SELECT origin, round(avg(delay)::numeric, 2), stddev(delay) FROM departures GROUP BY 1 ORDER BY 1;
SELECT percentile_cont(0.9) WITHIN GROUP (ORDER BY delay) FROM departures;
SELECT origin, percentile_cont(0.123456789) WITHIN GROUP (ORDER BY delay * 1000 + "offset" DESC) FILTER (WHERE delay > 5), regr_r2(1, delay) FROM (SELECT data->>'origin' AS origin, (data->>'dep_delay_min')::int AS delay, "offset" FROM flights) t WHERE delay IS NOT NULL GROUP BY 1 ORDER BY 1;
SELECT string_agg(origin, ',' ORDER BY timestamp), array_agg(flight ORDER BY timestamp)
  FROM departures WHERE aircraft = 'N730MQ';
SELECT date_trunc('day', timestamp), count(*) FROM flights GROUP BY 1 ORDER BY 1;
SELECT timestamp::date, count(*) FROM flights GROUP BY 1 ORDER BY 1;
SELECT extract(dow FROM timestamp) d, extract(hour FROM timestamp) h, count(*) FROM flights
  GROUP BY d, h ORDER BY d, h;
SELECT to_char(timestamp, 'YYYY-MM-DD HH24:MI'), timestamp::timestamp FROM flights
  WHERE key = 'N730MQ' ORDER BY 1;
SELECT time_bucket('6 hours', timestamp) AS time, count(*) FROM flights GROUP BY 1 ORDER BY 1;
SELECT time_bucket(interval '1 week', timestamp), count(*) FROM flights GROUP BY 1 ORDER BY 1;
SELECT floor(extract(epoch from timestamp)/300)*300 AS "time", origin AS metric, avg(delay)
  FROM departures WHERE timestamp BETWEEN '2013-01-02T10:00:00.5Z' AND '2013-01-02T12:00:00Z'
  GROUP BY 1, 2 ORDER BY 1, 2;
SELECT count(*) FROM flights WHERE timestamp > date '2013-01-07' AND timestamp < now();
SELECT count(*) FROM flights
  WHERE timestamp < timestamptz '2013-01-02 00:00:00-05' + interval '90 minutes';
SELECT max(timestamp) - min(timestamp) FROM flights;
SELECT timestamp - (event->>'scheduled')::timestamptz FROM departures WHERE delay > 300 ORDER BY 1;
SELECT a.data->'at'->>'state' AS state, count(*) FROM departures d
  LEFT JOIN airports a ON a.key = d.origin GROUP BY 1 ORDER BY 1;
SELECT a.type, b.type, count(*) FROM flights a JOIN flights b ON b.headers->>'ce_causationid' = a.id
  GROUP BY 1, 2 ORDER BY 1, 2;
SELECT key, (SELECT count(*) FROM departures d WHERE d.origin = a.key) AS n FROM airports a
  ORDER BY 1;
SELECT DISTINCT origin FROM departures d
  WHERE NOT EXISTS (SELECT 1 FROM airports a WHERE a.key = d.origin);
SELECT count(*) FROM flights WHERE key IN (SELECT aircraft FROM departures WHERE delay > 200);
SELECT flight FROM departures WHERE delay = (SELECT max(delay) FROM departures);
SELECT row_number() OVER w, lag(type) OVER w, timestamp - lag(timestamp) OVER w AS gap FROM flights
  WHERE key = 'N730MQ' WINDOW w AS (ORDER BY "offset") ORDER BY 1;
SELECT timestamp, avg(delay) OVER (ORDER BY timestamp ROWS 2 PRECEDING) FROM departures
  WHERE aircraft = 'N730MQ' ORDER BY 1;
WITH ranked AS (SELECT origin, delay, rank() OVER (PARTITION BY origin ORDER BY delay DESC)
  FROM departures) SELECT * FROM ranked WHERE rank <= 2 ORDER BY 1, 2;
SELECT DISTINCT ON (key) key, type FROM flights WHERE key LIKE 'N73%' ORDER BY key, "offset" DESC;
SELECT origin FROM departures EXCEPT SELECT key FROM airports UNION ALL SELECT 'none' ORDER BY 1;
SELECT id FROM flights ORDER BY timestamp DESC, id LIMIT 5 OFFSET 3;
SELECT CASE WHEN delay > 15 THEN 'late' ELSE 'on time' END, count(*) FROM departures
  GROUP BY 1 ORDER BY 1;
SELECT data->'runways', data->'runways'->>-1, data #>> '{runways,0}', data #> '{at}', data->'no',
  jsonb_array_length(data->'runways'), jsonb_typeof(data->'at') FROM airports ORDER BY key;
SELECT count(*) FROM flights WHERE data @> '{"carrier": "UA"}' AND data ? 'dep_delay_min';
SELECT count(*) FROM flights WHERE data->>'flight' = '1545' OR data->>'dep_delay_min' IS NULL;
SELECT count(*) FROM departures WHERE carrier = ANY('{UA,AA}') AND origin <> ALL(ARRAY['JFK']);
SELECT lower(key) || '!', split_part(source, '/', 3), substring(id, 1, 8), coalesce(subject, '-')
  FROM flights WHERE key ~ '^N730' AND type ILIKE '%DEPARTED' ORDER BY id;
SELECT 7 / 2, 7 % 2, 2.7::int, 2 ^ 3, '1.1'::float, NULL, 1, 1, true;
SELECT key::text, partition::bigint FROM airports ORDER BY key;
SELECT lower(key) AS key, key FROM airports ORDER BY 1;
WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 4) SELECT sum(i) FROM n;
SELECT n, count(f.id) FROM generate_series(0, 7) AS n LEFT JOIN flights f ON f.partition = n
  GROUP BY 1 ORDER BY 1;
SELECT timestamp AT TIME ZONE 'America/New_York' AS local FROM airports;
SELECT count(*) FROM flights WHERE now() - timestamp < interval '1 day'
  OR timestamp - timestamptz '2013-01-01 00:00' BETWEEN interval '2 days' AND '50 hours';
SELECT count(*) FROM flights
  WHERE timestamp >= date '2013-01-02' + interval '18 hours' AND timestamp < '2013-01-03 10:00';
SELECT extract(epoch FROM span), extract(day FROM span), date_part('hour', span) / 4
  FROM (SELECT max(timestamp) - min(timestamp) AS span FROM flights) t;
SELECT extract(second FROM timestamp '2013-01-01 00:00:01.5'), '\x41ff'::bytea,
  to_date('01/02/2013', 'DD/MM/YYYY'), interval '1 day' > interval '25:00';
SELECT count(*) FROM airports WHERE key IN ('JFK', 'EWR') AND key NOT IN ('JFK', NULL);
SELECT count(*) FROM departures WHERE origin NOT IN (SELECT key FROM airports);
SELECT count(*) FROM flights WHERE partition NOT IN (SELECT (data->>'no')::int FROM airports);
SELECT date_bin('1 day', timestamp, '2013-01-01') FROM airports;
SELECT id FROM flights ORDER BY id OFFSET '2' FETCH FIRST 2 ROWS ONLY;
SELECT date(timestamp), count(*) FROM flights GROUP BY 1 ORDER BY 1;
SELECT * FROM generate_series('2024-03-01'::date, '2024-03-03'::date, '1 day');
SELECT max(timestamp + flight * interval '1 minute') FROM departures;
SELECT *, timestamp::date FROM airports ORDER BY key;
SELECT to_char(max(timestamp) - min(timestamp), 'DD HH24') FROM flights;
SELECT date_trunc('day', timestamp, 'Asia/Tokyo') FROM airports;
SELECT CASE WHEN key = 'JFK' THEN 1 ELSE 2.5 END FROM airports ORDER BY 1;
SELECT 1 AS n UNION ALL SELECT 2.5 ORDER BY n;
SELECT count(nullif(-delay, 0)), count(*) FILTER (WHERE -delay IN (0, 1, 2, 3, 4)), count(*) FILTER (WHERE -delay < 0) FROM departures;
SELECT count(DISTINCT delay * (flight % 3 - 1)) FROM departures;
SELECT count(*) FROM (SELECT delay * (flight % 3 - 1) FROM departures GROUP BY 1) g;
SELECT key FROM airports WHERE key || '_' LIKE '%K/_' ESCAPE '/';
SELECT count(*) FROM flights WHERE key = ANY(SELECT key FROM flights WHERE partition = 1);
SELECT count(*) FROM flights WHERE timestamp >= ALL(SELECT timestamp FROM flights WHERE partition = 1);
SELECT count(*) FROM flights WHERE timestamp < ANY(SELECT timestamp FROM airports);
SELECT 1 / 30000::numeric * 1000, round(1005::numeric / 1000, 2), 1e18::numeric * 2.5::numeric;
SELECT partition, round(count(*) / sum(count(*)) OVER (), 6), sum("offset") / 7, sum(partition) / 7,
  sum(CASE WHEN key > 'N5' THEN partition ELSE 1 END) / 7, sum("offset")::bigint / 7 FROM flights GROUP BY 1 ORDER BY 1;
SELECT round(100.0 * 1 / 8), round(5 / 2.0), round(5.0 / count(*)), round(5::float / 2), -2 ^ 2 FROM airports;
SELECT id FROM (SELECT * FROM flights ORDER BY id DESC) sorted WHERE key > 'N5' LIMIT 5;
WITH sorted AS (SELECT id, key FROM flights WHERE key > 'N9' ORDER BY id) SELECT lower(id) FROM sorted;
SELECT partition, md5(string_agg(id, ',' ORDER BY id)) FROM (SELECT * FROM flights ORDER BY key) sorted GROUP BY 1 ORDER BY 1;
SELECT count(*) OVER () FROM (SELECT * FROM airports ORDER BY key) sorted;
SELECT id FROM (SELECT * FROM (SELECT * FROM flights ORDER BY id) a WHERE data->>'origin' = 'JFK') b;
SELECT generate_series(1, 3), current_schema;
SELECT key, generate_series(1, 2) * 2 AS n FROM airports ORDER BY 1, 2;
SELECT regexp_replace(key, '(.)K', '$ \& \1 \\1 \x'), regexp_replace('a ab', '\ya\y', '$x'), E'a\nb' ~ 'a.b',
  key ~* '\mj', regexp_count(key, '\y.') FROM airports ORDER BY key;
SELECT array_length('{}'::int[], 1), '2020-01-01 00:00:00.6'::timestamp(0), '2020-01-01 00:00:00.0006'::timestamptz(3);
SELECT lag(partition, 1, 0.5) OVER (ORDER BY key) FROM airports ORDER BY key;
SELECT greatest(timestamp, date '2014-01-01') FROM airports UNION SELECT date '2015-01-01' ORDER BY 1;
SELECT every(flight > 0), round(variance(delay)::numeric, 3), to_char(max(timestamp), 'FMDay FMDD FMMonth yyyy-mm-dd Q') FROM departures;
SELECT percentile_cont(0.5) WITHIN GROUP (ORDER BY delay) FROM (SELECT delay FROM departures ORDER BY timestamp) t;
SELECT n = ANY (a), n > ANY (a), n <> ALL (a) FROM (VALUES (NULL::int, '{}'::int[]), (NULL, '{1}'::int[]), (2, '{}'::int[]), (2, NULL), (2, '{1,NULL}'::int[])) t (n, a);
SELECT to_timestamp(77.57136148873101::float8), to_timestamp(-36.1340874922075::float8);
SELECT date_trunc('hour', timestamp 'epoch' + "offset" * interval '1 second'), count(*) FROM flights GROUP BY 1 ORDER BY 1;
SELECT timestamptz 'epoch', 'EPOCH'::timestamp, n FROM GENERATE_SERIES(1, 2) AS t(n) ORDER BY 3;
SELECT (SELECT count(*) FROM information_schema.columns c WHERE c.table_name = t.table_name) FROM information_schema.tables t WHERE table_name = 'flights';
SELECT (SELECT nspname FROM pg_namespace n WHERE n.oid = c.relnamespace) FROM pg_class c WHERE relname = 'flights';
SELECT (SELECT column_name::text FROM information_schema.columns c WHERE c.table_name = t.table_name AND udt_name = 'text' ORDER BY ordinal_position DESC LIMIT 1) FROM information_schema.tables t WHERE table_name IN ('flights', 'departures') ORDER BY table_name;
SELECT ARRAY(SELECT attname::text FROM pg_attribute a WHERE a.attrelid = c.oid AND attnum > 7 ORDER BY 1) FROM pg_class c WHERE relname IN ('flights', 'departures') ORDER BY relname;
SELECT max(indnatts) FROM pg_index WHERE indrelid = 'flights'::regclass;
