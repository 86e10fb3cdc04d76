-- Queues whose first use is in an application's transaction. They are created as it commits. Any earlier, all other
-- clients of the queue would wait for that transaction.

-- A row here only carries the arguments of the trigger, and is never committed.
CREATE TABLE wanted_queues (
    id uuid PRIMARY KEY DEFAULT gen_random_uuid(),
    name text NOT NULL,
    partitions int NOT NULL,
    config jsonb NOT NULL
);

CREATE FUNCTION create_wanted_queue() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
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

CREATE CONSTRAINT TRIGGER create_at_commit AFTER INSERT ON wanted_queues
DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION create_wanted_queue();

-- Has the commit create a queue, unless it exists by then.
CREATE FUNCTION create_queue_at_commit(_name text, _partitions int, _config jsonb) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _row tid;
BEGIN
    INSERT INTO wanted_queues (name, partitions, config) VALUES (_name, _partitions, _config) RETURNING ctid INTO _row;
    DELETE FROM wanted_queues WHERE ctid = _row;
END $$;

-- Describes a queue as it will be after the commit. Returns null if it is missing and cannot be created.
CREATE FUNCTION provide_in_transaction(_request text) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    _wanted wanted_queues = jsonb_populate_record(NULL::wanted_queues, _request::jsonb);
    _queue queues;
BEGIN
    SELECT * INTO _queue FROM queues WHERE name = _wanted.name;
    IF FOUND THEN
        RETURN jsonb_build_object('partitions', _queue.partitions, 'is_compacted', _queue.config ? 'compact');
    END IF;

    -- A snapshot that is older than the schema sees no namespace at all.
    IF _wanted.partitions IS NULL
        OR NOT (SELECT bool_or(name = split_part(_wanted.name, '://', 1)) FROM namespaces) THEN
        RETURN NULL;
    END IF;

    PERFORM create_queue_at_commit(_wanted.name, _wanted.partitions, _wanted.config);
    RETURN jsonb_build_object(
        'partitions', _wanted.partitions, 'is_compacted', _wanted.config ? 'compact', 'exists', false
    );
END $$;

PERFORM configure_entry_points('create_wanted_queue', 'provide_in_transaction');
