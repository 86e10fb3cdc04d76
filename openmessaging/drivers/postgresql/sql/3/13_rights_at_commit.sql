-- A queue that a transaction has asked for is created with the rights of the schema's owner. The request may have come
-- from a SECURITY DEFINER function, while the commit runs as a role that has no rights on the queues.

CREATE OR REPLACE FUNCTION create_wanted_queue() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER AS $$
BEGIN
    PERFORM check_trigger_table(TG_RELID, 'wanted_queues');
    IF EXISTS (SELECT FROM queues WHERE name = NEW.name) THEN
        RETURN NULL;
    END IF;

    BEGIN
        PERFORM create_queue(NEW.name, NEW.partitions, NEW.config);
    EXCEPTION WHEN OTHERS THEN
        NULL; -- Another client was first. In any case the messages wait in `pending`, so the commit must not fail.
    END;
    RETURN NULL;
END $$;

-- Keeps a role from getting the owner's rights by attaching such a trigger function to a table of its own.
CREATE FUNCTION check_trigger_table(_actual regclass, _expected regclass) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF _actual <> _expected THEN
        RAISE insufficient_privilege USING MESSAGE = format('this trigger function is only for %s', _expected);
    END IF;
END $$;

PERFORM configure_entry_points('create_wanted_queue');
