-- A table and its descendants, as far as they hold rows. It reads only the catalog, and so waits for no table's lock.
WITH RECURSIVE down(id, links) AS (
    SELECT $table::oid, '' UNION SELECT inhrelid, links || i.xmin || ' ' FROM pg_inherits i, down WHERE inhparent = id
), published AS MATERIALIZED (
    SELECT id, pubname = $publication AS is_ours, r.prqual IS NOT NULL AS has_filter, r.prattrs IS NOT NULL AS has_list,
        -- As JSON, because only PostgreSQL 18 has this column.
        to_jsonb(p) ->> 'pubgencols' = 'n' AS omits_generated, concat(r.oid, ':', n.oid) AS link
    FROM down
    CROSS JOIN LATERAL (SELECT id UNION SELECT relid FROM pg_partition_ancestors(id)) up(above)
    JOIN pg_class a ON a.oid = above
    CROSS JOIN pg_publication p
    LEFT JOIN pg_publication_rel r ON prpubid = p.oid AND prrelid = above
    LEFT JOIN pg_publication_namespace n ON pnpubid = p.oid AND pnnspid = a.relnamespace
    WHERE puballtables OR r.oid IS NOT NULL OR n.oid IS NOT NULL
), summed AS (
    SELECT id, bool_or(is_ours AND (has_filter OR has_list)) AS is_partial,
        bool_or(has_list AND NOT is_ours) AS has_other_list, bool_or(omits_generated AND NOT is_ours) AS others_omit,
        string_agg(link, ' ' ORDER BY link) FILTER (WHERE is_ours) AS link
    FROM published GROUP BY id
)
SELECT c.oid::regclass, c.oid,
    relkind = 'r' AND relpersistence = 'p' AS is_logged,
    relreplident = 'f' AND NOT is_virtual OR relreplident <> 'f' AND EXISTS (
        SELECT FROM pg_index
        WHERE indrelid = c.oid AND indisvalid AND indimmediate
            AND CASE relreplident WHEN 'd' THEN indisprimary WHEN 'i' THEN indisreplident END
            AND $columns <@ ARRAY(
                SELECT attname FROM pg_attribute WHERE attrelid = c.oid AND attnum = ANY (indkey[0:indnkeyatts - 1])
            )
    ) AS has_identity,
    -- PostgreSQL refuses UPDATE if a publication omits a column of the replica identity.
    is_virtual OR has_other_list OR is_stored AND others_omit AS full_would_harm,
    is_partial,
    link IS NOT NULL AND links ~ ('(^| )' || created || ' $') AND relispartition AS began_empty,
    concat(links, link), relfilenode, columns
FROM down JOIN pg_class c ON c.oid = id LEFT JOIN summed USING (id), LATERAL (
    SELECT bool_or(attgenerated = 'v') AS is_virtual, bool_or(attgenerated = 's') AS is_stored,
        sum(xmin::text::bigint) AS columns, min(xmin::text) FILTER (WHERE attname = 'ctid') AS created
    FROM pg_attribute WHERE attrelid = c.oid AND NOT attisdropped
) attributes
WHERE relkind <> 'p'
ORDER BY c.oid
