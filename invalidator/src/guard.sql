-- A published table refuses UPDATE without a usable replica identity. This trigger keeps migrations from causing that.
-- It is optional, and needs a superuser. DROP FUNCTION "$publication_guard" CASCADE removes it.
BEGIN;
-- The owner of an existing function could run code as whoever fires the trigger.
DROP FUNCTION IF EXISTS "$publication_guard"() CASCADE;
CREATE FUNCTION "$publication_guard"() RETURNS event_trigger LANGUAGE plpgsql
SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lock_timeout = '1s' SET jit = off AS $$
DECLARE
    remedy text;
BEGIN
    IF current_setting('rondache.is_mending', true) = 'on'
        OR TG_TAG = 'CREATE TABLE' AND NOT EXISTS (SELECT FROM pg_event_trigger_ddl_commands() JOIN pg_inherits ON inhrelid = objid)
    THEN
        RETURN;
    END IF;
    FOR remedy IN WITH RECURSIVE down(root, id) AS (
        SELECT prrelid, prrelid FROM pg_publication_rel JOIN pg_publication p ON p.oid = prpubid WHERE pubname = '$publication'
        UNION SELECT root, inhrelid FROM pg_inherits JOIN down ON inhparent = id JOIN pg_class c ON c.oid = inhrelid AND relispartition
    )
    SELECT DISTINCT CASE WHEN allows_full THEN format('ALTER TABLE %s REPLICA IDENTITY FULL', id::regclass)
        WHEN has_key THEN format('ALTER TABLE %s REPLICA IDENTITY DEFAULT', id::regclass)
        ELSE format('ALTER PUBLICATION "$publication" DROP TABLE ONLY %s', root::regclass) END
    FROM down JOIN pg_class c ON c.oid = id,
        LATERAL (SELECT bool_or(attgenerated = 'v') AS is_virtual, bool_or(attgenerated = 's') AS is_stored
            FROM pg_attribute WHERE attrelid = id AND NOT attisdropped) a,
        LATERAL (SELECT bool_or(indisprimary) AS has_key, bool_or(indisreplident) AS has_index
            FROM pg_index WHERE indrelid = id AND indisvalid AND indimmediate) i,
        -- Each publication must have all columns of the identity.
        LATERAL (SELECT NOT is_virtual AND count(*) = 0 AS allows_full
            FROM pg_publication p LEFT JOIN pg_publication_rel r ON prpubid = p.oid AND prrelid IN (root, id)
            WHERE (pubupdate OR pubdelete) AND (prattrs IS NOT NULL OR is_stored AND to_jsonb(p) ->> 'pubgencols' = 'n')
                AND (puballtables OR r.oid IS NOT NULL OR (p.oid, relnamespace) IN (SELECT pnpubid, pnnspid FROM pg_publication_namespace))) o
    WHERE relkind = 'r' AND CASE relreplident WHEN 'f' THEN allows_full WHEN 'd' THEN has_key WHEN 'i' THEN has_index END IS NOT TRUE
    LOOP
        RAISE WARNING 'so that UPDATE keeps working: %', remedy USING HINT = 'Run rondache-invalidator check.';
        SET LOCAL rondache.is_mending = 'on';
        EXECUTE remedy;
        SET LOCAL rondache.is_mending = 'off';
    END LOOP;
EXCEPTION WHEN OTHERS THEN
    RAISE WARNING '%', SQLERRM USING HINT = 'Run rondache-invalidator check.';
END $$;
CREATE EVENT TRIGGER "$publication_guard" ON ddl_command_end WHEN TAG IN (
    'CREATE TABLE', 'ALTER TABLE', 'CREATE PUBLICATION', 'ALTER PUBLICATION', 'DROP INDEX', 'DROP TYPE', 'DROP DOMAIN', 'DROP EXTENSION'
) EXECUTE FUNCTION "$publication_guard"();
ALTER EVENT TRIGGER "$publication_guard" ENABLE ALWAYS;
COMMIT;
