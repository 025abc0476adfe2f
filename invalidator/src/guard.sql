-- A published table refuses UPDATE without a usable replica identity. This trigger keeps migrations from causing that.
-- It is optional, and needs a superuser. DROP FUNCTION "$publication_guard" CASCADE removes it.
CREATE OR REPLACE FUNCTION "$publication_guard"() RETURNS event_trigger LANGUAGE plpgsql
SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lock_timeout = '1s' SET jit = off AS $$
DECLARE
    remedy text;
BEGIN
    WITH RECURSIVE down(root, id) AS (
        SELECT prrelid, prrelid FROM pg_publication_rel JOIN pg_publication p ON p.oid = prpubid WHERE pubname = '$publication'
        UNION SELECT root, inhrelid FROM pg_inherits JOIN down ON inhparent = id JOIN pg_class c ON c.oid = inhrelid AND relispartition
    )
    SELECT CASE WHEN NOT is_virtual THEN format('ALTER TABLE %s REPLICA IDENTITY FULL', id::regclass)
        WHEN has_key THEN format('ALTER TABLE %s REPLICA IDENTITY DEFAULT', id::regclass)
        ELSE format('ALTER PUBLICATION "$publication" DROP TABLE ONLY %s', root::regclass) END INTO remedy
    FROM down JOIN pg_class c ON c.oid = id,
        LATERAL (SELECT bool_or(attgenerated = 'v') AS is_virtual FROM pg_attribute WHERE attrelid = id AND NOT attisdropped) a,
        LATERAL (SELECT bool_or(indisprimary) AS has_key, bool_or(indisreplident) AS has_index
            FROM pg_index WHERE indrelid = id AND indisvalid AND indimmediate) i
    WHERE relkind = 'r' AND CASE relreplident WHEN 'f' THEN NOT is_virtual WHEN 'd' THEN has_key WHEN 'i' THEN has_index END IS NOT TRUE;
    IF FOUND THEN
        RAISE WARNING 'so that UPDATE keeps working: %', remedy USING HINT = 'Run rondache-invalidator check.';
        -- This fires the trigger again, for the next table.
        EXECUTE remedy;
    END IF;
EXCEPTION WHEN OTHERS THEN
    RAISE WARNING '%', SQLERRM USING HINT = 'Run rondache-invalidator check.';
END $$;
CREATE EVENT TRIGGER "$publication_guard" ON ddl_command_end WHEN TAG IN ('ALTER TABLE', 'DROP INDEX', 'ALTER PUBLICATION')
EXECUTE FUNCTION "$publication_guard"();
