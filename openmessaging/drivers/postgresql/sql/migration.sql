DO $migration$
-- Creates, repairs or upgrades the schema. It is one statement, so it is atomic with or without a transaction around
-- it. It can be run again.
DECLARE
    _path text = current_setting('search_path');
    _role text = current_setting('role');
    _version int = 0;
    _is_upgrade boolean;
    _old_objects oid[];
    _statement text;
BEGIN
PERFORM pg_advisory_xact_lock(hashtext('openmessaging'), hashtext('{schema}'));

IF NOT EXISTS (SELECT FROM pg_namespace WHERE nspname = '{schema}') THEN
    CREATE SCHEMA "{schema}";
ELSIF EXISTS (SELECT FROM pg_tables WHERE schemaname = '{schema}' AND tablename = 'installation') THEN
    _version = (SELECT version FROM "{schema}".installation);
ELSIF EXISTS (SELECT FROM pg_depend WHERE refobjid = '"{schema}"'::regnamespace AND deptype = 'n') THEN
    RAISE 'the schema {schema} is in use for something else' USING ERRCODE = 'O1418', HINT = 'Name an empty or new one';
END IF;
SET LOCAL search_path = "{schema}", pg_temp;

-- A schema that was copied without its rows, or truncated, gets those that it began with.
IF _version IS NULL THEN
    _version = 1;
    IF to_regproc('schema_version') IS NOT NULL THEN
        _version = schema_version();
    END IF;
    INSERT INTO installation (version) VALUES (_version);
    INSERT INTO namespaces VALUES ('default') ON CONFLICT DO NOTHING;
END IF;

IF _version < {after} THEN
    RAISE 'the schema {schema} is older than version {after}' USING HINT = 'Leave out --after';
END IF;

-- The functions of a renamed schema still search the old name.
FOR _statement IN
    SELECT format('ALTER FUNCTION %s SET search_path FROM CURRENT', oid::regprocedure)
    FROM pg_proc, unnest(proconfig) setting
    WHERE pronamespace = '"{schema}"'::regnamespace AND starts_with(setting, 'search_path=')
    AND setting <> 'search_path=' || current_setting('search_path')
LOOP
    EXECUTE _statement;
END LOOP;

-- What an upgrade adds belongs to the owner of the rest, also if an administrator runs it.
_is_upgrade = _version > 0 AND _version < {version};
IF _is_upgrade THEN
    PERFORM set_config('role', tableowner, true) FROM pg_tables
    WHERE schemaname = '{schema}' AND tablename = 'installation' AND tableowner <> current_user;
    _old_objects = ARRAY(SELECT objid FROM pg_depend WHERE refobjid = '"{schema}"'::regnamespace);
END IF;

{steps}

IF _version < {version} THEN
    CREATE OR REPLACE FUNCTION schema_version() RETURNS int LANGUAGE sql AS 'SELECT {version}';
    UPDATE installation SET version = {version};
END IF;

-- Running clients reach the new objects through replaced functions. So each role gets the rights on them that it has
-- on the table `pending` and the function `rows_of`, which every sender uses.
IF _is_upgrade THEN
    FOR _statement IN
        WITH added (kind, name) AS (
            SELECT CASE relkind WHEN 'S' THEN 'SEQUENCE' ELSE 'TABLE' END, oid::regclass::text FROM pg_class
            WHERE relnamespace = '"{schema}"'::regnamespace AND relkind IN ('r', 'p', 'v', 'S')
            AND oid <> ALL (_old_objects)
            UNION ALL
            SELECT 'ROUTINE', oid::regprocedure::text FROM pg_proc
            WHERE pronamespace = '"{schema}"'::regnamespace AND oid <> ALL (_old_objects)
        ), table_rights AS (
            SELECT acl.* FROM pg_class, aclexplode(relacl) acl WHERE oid = 'pending'::regclass
        ), rights (kind, privilege, grantee, is_grantable) AS (
            SELECT 'TABLE', privilege_type, grantee, is_grantable FROM table_rights
            UNION ALL
            SELECT 'SEQUENCE', replace(privilege_type, 'INSERT', 'USAGE'), grantee, is_grantable FROM table_rights
            WHERE privilege_type IN ('SELECT', 'INSERT', 'UPDATE')
            UNION ALL
            SELECT 'ROUTINE', privilege_type, grantee, is_grantable
            FROM pg_proc, aclexplode(coalesce(proacl, acldefault('f', proowner))) WHERE oid = 'rows_of'::regproc
        )
        SELECT format('REVOKE ALL ON %s %s FROM PUBLIC;', kind, name) || string_agg(format(
            'GRANT %s ON %s %s TO %s %s', privilege, kind, name,
            CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END,
            CASE WHEN is_grantable THEN 'WITH GRANT OPTION' END
        ), ';')
        FROM added JOIN rights USING (kind) GROUP BY kind, name
    LOOP
        EXECUTE _statement;
    END LOOP;

    PERFORM set_config('role', _role, true);
END IF;

PERFORM set_config('search_path', _path, true);
END $migration$;
