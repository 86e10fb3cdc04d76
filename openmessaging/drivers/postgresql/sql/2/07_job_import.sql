-- Gives the rows of a queue an owner, and imports the jobs that were stored before it had one.

-- Imports some pending calls. Returns the position after them, or null at the end.
CREATE FUNCTION import_pending(_import job_imports, _limit int) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    _after_ms bigint = coalesce((_import.position->'due_ms')::bigint, -1::bigint << 62);
    _after_id bigint = coalesce((_import.position->'id')::bigint, -1::bigint << 62);
    _message pending;
    _position jsonb;
BEGIN
    FOR _message IN
        SELECT * FROM pending WHERE queue = _import.queue AND (due_ms, id) > (_after_ms, _after_id)
        ORDER BY due_ms, id LIMIT _limit
    LOOP
        PERFORM index_calls(_import.queue, ARRAY[_message]);
        _position = jsonb_build_object('due_ms', _message.due_ms, 'id', _message.id);
        _limit = _limit - 1;
    END LOOP;
    RETURN CASE WHEN _limit = 0 THEN _position END;
END $$;

-- Imports some messages of a queue, without those that a group has settled. Returns as import_pending.
CREATE FUNCTION import_messages(_import job_imports, _source queues, _group_name text, _limit int) RETURNS jsonb
LANGUAGE plpgsql AS $$
DECLARE
    _group_id bigint = (SELECT id FROM groups WHERE queue = _source.name AND name = _group_name);
    _position jsonb = _import.position;
    _partition int;
    _from bigint;
    _message messages;
BEGIN
    FOR _partition IN SELECT partition FROM partitions WHERE queue_id = _source.id LOOP
        _from = coalesce((_position->>_partition::text)::bigint, 0);
        FOR _message IN
            SELECT * FROM messages WHERE queue_id = _source.id AND partition = _partition AND message_offset >= _from
            ORDER BY message_offset LIMIT _limit
        LOOP
            IF _group_id IS NULL OR NOT is_settled(_group_id, _partition, _message.message_offset) THEN
                PERFORM apply_message(_import.queue, _source.name, _message);
            END IF;
            _from = _message.message_offset + 1;
            _limit = _limit - 1;
        END LOOP;
        _position = _position || jsonb_build_object(_partition, _from);
    END LOOP;
    RETURN CASE WHEN _limit = 0 THEN _position END;
END $$;

-- Takes the next step of an import, and returns false if there is none. A step locks one queue for a moment.
CREATE FUNCTION import_jobs(_queue text, _owner text) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _step_size CONSTANT int = 1000;
    _import job_imports;
    _source queues;
    _position jsonb;
BEGIN
    SELECT * INTO _import FROM job_imports WHERE queue = _queue ORDER BY step LIMIT 1;
    IF NOT FOUND THEN
        RETURN false;
    END IF;

    SELECT * INTO _source FROM queues WHERE name = coalesce(_import.source, _queue) FOR NO KEY UPDATE;
    IF _import.source IS NULL THEN
        _position = import_pending(_import, _step_size);
    ELSE
        PERFORM admit(_import.source);
        _position = import_messages(
            _import, _source, CASE _import.source WHEN _queue THEN _owner ELSE 'redrive' END, _step_size
        );
    END IF;

    IF _position IS NULL THEN
        DELETE FROM job_imports WHERE queue = _queue AND step = _import.step;
    ELSE
        UPDATE job_imports SET position = _position WHERE queue = _queue AND step = _import.step;
    END IF;
    RETURN true;
END $$;

-- See JobTable.adopt.
CREATE FUNCTION adopt_jobs(_queue text, _group text, _is_worker boolean) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    _stem text = _queue || '.' || _group;
BEGIN
    IF EXISTS (SELECT FROM job_queues WHERE name = _queue AND owner = _group AND is_imported) THEN
        RETURN 'done';
    END IF;

    -- This locks the row in any case, so several clients take turns with the steps of an import.
    INSERT INTO job_queues AS q VALUES (_queue, _group)
    ON CONFLICT (name) DO UPDATE SET owner = _group, is_imported = false
    WHERE q.owner <> _group AND _is_worker
    AND NOT EXISTS (SELECT FROM groups g WHERE g.queue = _queue AND g.name = q.owner);
    IF FOUND THEN
        DELETE FROM job_imports WHERE queue = _queue;
        INSERT INTO job_imports SELECT _queue, step, source FROM unnest(ARRAY[
            NULL, _queue, _stem || '.dead-letter', _stem || '.job-notes', _stem || '.job-states',
            _stem || '.job-cancellations'
        ]) WITH ORDINALITY AS sources (source, step);
        RETURN 'importing';
    END IF;

    IF NOT EXISTS (SELECT FROM job_queues WHERE name = _queue AND owner = _group) THEN
        RETURN 'refused';
    ELSIF import_jobs(_queue, _group) THEN
        RETURN 'importing';
    END IF;

    -- These jobs have records, but their messages were purged.
    PERFORM forget_job(_queue, id) FROM job_rows
    WHERE queue = _queue AND is_live(state) AND since_ms >= 0
    AND message_id IS NULL AND attempt > 0 AND coalesce(leased_until_ms, 0) < now_ms();

    UPDATE job_queues SET is_imported = true WHERE name = _queue;
    RETURN 'done';
END $$;

PERFORM configure_entry_points('adopt_jobs');
