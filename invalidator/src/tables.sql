-- A table and its descendants, as far as they hold rows.
WITH RECURSIVE down(id) AS (
    SELECT to_regclass($table)::oid UNION SELECT inhrelid FROM pg_inherits, down WHERE inhparent = id
), published AS MATERIALIZED (
    -- As JSON, because PostgreSQL 14 has neither row filters nor column lists.
    SELECT prrelid, to_jsonb(r) ->> 'prqual' IS NOT NULL OR to_jsonb(r) ->> 'prattrs' IS NOT NULL AS is_partial
    FROM pg_publication_rel r JOIN pg_publication p ON p.oid = prpubid WHERE pubname = $publication
)
SELECT c.oid::regclass,
    relkind = 'r' AND relpersistence = 'p' AS is_logged,
    relreplident = 'f' OR EXISTS (
        SELECT FROM pg_index
        WHERE indrelid = c.oid AND indisvalid AND indimmediate
            AND CASE relreplident WHEN 'd' THEN indisprimary WHEN 'i' THEN indisreplident END
            AND $columns <@ ARRAY(
                SELECT attname FROM pg_attribute WHERE attrelid = c.oid AND attnum = ANY (indkey[0:indnkeyatts - 1])
            )
    ) AS has_identity,
    (nspname, relname) IN (SELECT schemaname, tablename FROM pg_publication_tables WHERE pubname = $publication)
        AND c.oid NOT IN (SELECT prrelid FROM published WHERE is_partial) AS is_published
FROM down JOIN pg_class c ON c.oid = id JOIN pg_namespace n ON n.oid = relnamespace
WHERE relkind <> 'p'
ORDER BY c.oid
