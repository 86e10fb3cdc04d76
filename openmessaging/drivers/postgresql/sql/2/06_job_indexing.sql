-- Keeps the rows of jobs in step with what any client does to queues.

-- Applies a message of one of the three queues in which clients of 0.4.0 keep the state of jobs.
CREATE FUNCTION apply_side_message(_queue text, _source text, _message messages) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _fields jsonb = parse_json(_message.fields::text);
    _key text = left(body_as_text(_message.key), 255);
    _report job_report;
BEGIN
    IF _key IS NULL OR _fields ? 'job.copy' THEN
        RETURN;
    END IF;

    IF _source LIKE '%.job-notes' THEN
        PERFORM apply_note(_queue, _key, left(_fields->>'task.name', 255), _message.body, _message.stored_ms);
        UPDATE job_rows SET enqueued_ms = number_in(_fields->>'oms-bornTimestamp', 14)
        WHERE queue = _queue AND id = substring(_key FROM '^job:(.*)/waiting$') AND attempt = 0 AND _message.body <> '';
        RETURN;
    END IF;

    IF _source LIKE '%.job-cancellations' THEN
        -- A request that is five minutes older than the job was for an earlier job with the same id.
        PERFORM apply_cancellation(_queue, _key, _message.stored_ms) FROM job_rows
        WHERE queue = _queue AND id = _key AND _message.body <> '' AND enqueued_ms - 300000 < _message.stored_ms;
        RETURN;
    END IF;

    BEGIN
        _report = jsonb_populate_record(_report, parse_json(_fields->>'job'));
    EXCEPTION WHEN data_exception THEN
        RETURN;
    END;

    IF (is_live(_report.state) OR _report.state IN ('done', 'failed', 'cancelled'))
        AND _report.lasts BETWEEN 0 AND 1e12 THEN
        PERFORM apply_record(_queue, _key, _report, _message.body, _message.stored_ms);
    END IF;
END $$;

-- Applies a message of a queue of tasks, of its dead letters, or of one of its side queues.
CREATE FUNCTION apply_message(_queue text, _source text, _message messages) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF _source = _queue THEN
        PERFORM apply_call(_queue, job, _message.body, NULL, _message.stored_ms) FROM identify_job(_message.fields) job;
    ELSIF _source LIKE '%.dead-letter' THEN
        PERFORM apply_dead_letter(_queue, _message);
    ELSE
        PERFORM apply_side_message(_queue, _source, _message);
    END IF;
END $$;

-- Returns whether a queue holds a group's dead letters, or is one of its side queues.
CREATE FUNCTION belongs_to_group(_name text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT _name LIKE ANY ('{%.dead-letter,%.job-states,%.job-notes,%.job-cancellations}')
$$;

-- Gives rows to the calls among messages that are being stored. New jobs, which nearly all are, share one statement.
CREATE FUNCTION index_calls(_name text, _rows pending[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _now bigint = now_ms();
    _new_jobs int;
BEGIN
    IF belongs_to_group(_name) THEN
        RETURN;
    END IF;

    PERFORM FROM unnest(_rows) WHERE strpos(fields::text, '"task.name"') > 0 LIMIT 1;
    IF NOT FOUND THEN
        RETURN;
    END IF;

    INSERT INTO job_rows (queue, id, task, since_ms, enqueued_ms, due_ms, message_id, redrives, call)
    SELECT _name, job.id, task, _now, enqueued_ms, CASE WHEN due_ms > _now THEN due_ms END, job.message_id, redrives,
        body
    FROM unnest(_rows), identify_job(fields) job WHERE only_for IS NULL ON CONFLICT DO NOTHING;
    GET DIAGNOSTICS _new_jobs = ROW_COUNT;

    IF _new_jobs < cardinality(_rows) THEN
        PERFORM apply_call(_name, job, body, CASE WHEN due_ms > _now THEN due_ms END, _now)
        FROM unnest(_rows), identify_job(fields) job
        WHERE only_for IS NULL OR NOT EXISTS (SELECT FROM job_queues WHERE name = _name AND owner <> only_for);
    END IF;
END $$;

-- Applies what was just appended to a queue of a group, unless an import has yet to get there.
CREATE FUNCTION index_group_queue(_source queues, _partition int, _first bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _stem text = regexp_replace(_source.name, '[.][^.]*$', '');
    _queue text = (SELECT min(name) FROM job_queues WHERE name || '.' || owner = _stem);
BEGIN
    IF _queue IS NULL OR EXISTS (SELECT FROM job_imports WHERE queue = _queue AND source = _source.name) THEN
        RETURN;
    END IF;

    PERFORM apply_message(_queue, _source.name, m) FROM messages m
    WHERE queue_id = _source.id AND partition = _partition AND message_offset >= _first ORDER BY message_offset;
END $$;

-- Returns the job of a message, unless that job has ended or has another message by now.
CREATE FUNCTION job_that_needs(_queue text, _fields json) RETURNS TABLE (id text, state text) LANGUAGE sql STABLE AS $$
    SELECT job.id, known.state FROM identify_job(_fields) job, LATERAL (
        SELECT state, message_id, redrives, expires_ms FROM job_rows WHERE queue = _queue AND id = job.id LIMIT 1
    ) known
    WHERE expires_ms IS NULL AND known.state <> 'failed'
    AND (known.message_id, known.redrives) = (job.message_id, job.redrives)
$$;

-- Forgets the jobs of the messages before an offset, which are deleted. A running job whose message was
-- acknowledged, before _committed, goes on without it.
CREATE FUNCTION forget_messages(_queue queues, _partition int, _end bigint, _committed bigint) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    _first bigint = (SELECT first_offset FROM partitions WHERE queue_id = _queue.id AND partition = _partition);
    _job record;
BEGIN
    FOR _job IN
        SELECT id, state, message_offset FROM messages, job_that_needs(_queue.name, fields)
        WHERE queue_id = _queue.id AND partition = _partition AND message_offset BETWEEN _first AND _end - 1
    LOOP
        IF _job.state = 'running' AND _job.message_offset < _committed THEN
            UPDATE job_rows SET expires_ms = coalesce(expires_ms, now_ms() + 86400000)
            WHERE queue = _queue.name AND id = _job.id;
        ELSE
            PERFORM forget_job(_queue.name, _job.id);
        END IF;
    END LOOP;
END $$;

-- Returns whether a group has acknowledged a message. One that does not exist has not.
CREATE FUNCTION is_settled(_group_id bigint, _partition int, _offset bigint) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN EXISTS (SELECT FROM cursors WHERE group_id = _group_id AND partition = _partition AND next_offset > _offset)
        AND NOT EXISTS (
            SELECT FROM deliveries WHERE group_id = _group_id AND partition = _partition AND message_offset = _offset
        );
END $$;

-- The functions of version 1 get new names, and those that clients call add the upkeep of jobs to them.

ALTER FUNCTION append RENAME TO append_messages;
ALTER FUNCTION append_messages RESET ALL;
CREATE FUNCTION append(_queue queues, _base int, _priority int, _rows pending[]) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    _placement jsonb = append_messages(_queue, _base, _priority, _rows);
BEGIN
    IF belongs_to_group(_queue.name) THEN
        PERFORM index_group_queue(_queue, (_placement->'partition')::int, (_placement->'base_offset')::bigint);
    ELSIF _rows[1].id = 0 THEN -- Otherwise they were pending, and have their rows.
        PERFORM index_calls(_queue.name, _rows);
    END IF;
    RETURN _placement;
END $$;

ALTER FUNCTION trim_before RENAME TO trim_messages;
CREATE FUNCTION trim_before(_name text, _partition int, _offset bigint) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    _queue queues = lock_queue(_name);
    _committed bigint;
BEGIN
    -- The order makes the planner use an index that begins with the queue.
    PERFORM FROM job_rows WHERE queue = _name AND since_ms >= 0 ORDER BY state, since_ms LIMIT 1;
    IF FOUND THEN
        SELECT committed_offset INTO _committed FROM job_queues q, groups g JOIN progress ON group_id = g.id
        WHERE q.name = _name AND g.queue = _name AND g.name = q.owner AND partition = _partition;

        IF _committed < _offset THEN -- Workers lock their deliveries before the rows, so this does too.
            PERFORM finish(lock_group(_name, owner), _partition, _committed, _offset - 1, NULL)
            FROM job_queues WHERE name = _name;
        END IF;

        PERFORM forget_messages(_queue, _partition, _offset, _committed);
    END IF;

    UPDATE job_rows SET letter_queue_id = NULL, expires_ms = since_ms + keep_ms
    WHERE letter_queue_id = _queue.id AND letter_partition = _partition AND letter_offset < _offset;

    RETURN trim_messages(_name, _partition, _offset);
END $$;

CREATE OR REPLACE FUNCTION purge_queue(_name text) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    _queue queues = lock_queue(_name);
    _count bigint;
BEGIN
    -- A claim locks its group and then the rows of waiting jobs, so this does too.
    PERFORM FROM groups WHERE queue = _name AND name = (SELECT owner FROM job_queues WHERE name = _name)
    FOR NO KEY UPDATE;

    -- One statement has one snapshot, so an application's enqueue that commits meanwhile stays or goes as a whole.
    WITH purged_messages AS (
        DELETE FROM pending WHERE queue = _name RETURNING id
    ), purged_jobs AS (
        DELETE FROM job_rows
        WHERE queue = _name AND state IN ('waiting', 'cancelled') AND since_ms >= 0 AND attempt = 0
        AND expires_ms IS NULL
    ), purged_locks AS (
        DELETE FROM job_locks
        WHERE ctid = ANY (ARRAY(SELECT ctid FROM job_locks WHERE queue = _name FOR UPDATE SKIP LOCKED))
    ), purged_groups AS (
        DELETE FROM job_group_entries WHERE queue = _name
    )
    SELECT count(*) INTO _count FROM purged_messages;

    RETURN _count + sum(trim_before(_name, partition, end_offset)) FROM partitions WHERE queue_id = _queue.id;
END $$;

ALTER FUNCTION reschedule RENAME TO reschedule_message;
CREATE FUNCTION reschedule(_name text, _message_id text, _due_ms bigint) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _fields json = (SELECT fields FROM pending WHERE message_id = _message_id LIMIT 1);
    _job job_identity = identify_job(_fields);
BEGIN
    IF NOT reschedule_message(_name, _message_id, _due_ms) THEN
        RETURN false;
    END IF;

    IF _due_ms IS NULL THEN
        PERFORM forget_job(_name, id) FROM job_that_needs(_name, _fields);
    ELSE
        UPDATE job_rows SET due_ms = _due_ms WHERE queue = _name AND id = _job.id;
    END IF;
    RETURN true;
END $$;

-- A job that its group skips is forgotten, and waits again if the group returns to it. A cancelled one stays so.
ALTER FUNCTION seek_group RENAME TO seek_cursors;
CREATE FUNCTION seek_group(_name text, _group_name text, _offsets jsonb, _ms bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _before jsonb = (
        SELECT jsonb_object_agg(partition, next_offset) FROM groups g JOIN progress ON group_id = g.id
        WHERE queue = _name AND name = _group_name
    );
    _cursor progress;
BEGIN
    PERFORM seek_cursors(_name, _group_name, _offsets, _ms);

    FOR _cursor IN
        SELECT p.* FROM job_queues q, groups g JOIN progress p ON group_id = g.id
        WHERE q.name = _name AND q.owner = _group_name AND g.queue = _name AND g.name = _group_name
    LOOP
        PERFORM forget_job(_name, id) FROM messages, job_that_needs(_name, fields) WHERE state <> 'cancelled'
        AND queue_id = _cursor.queue_id AND partition = _cursor.partition AND message_offset < _cursor.committed_offset;

        INSERT INTO job_rows (queue, id, task, since_ms, enqueued_ms, message_id, redrives, call)
        SELECT _name, id, task, stored_ms, enqueued_ms, message_id, redrives, body FROM messages, identify_job(fields)
        WHERE queue_id = _cursor.queue_id AND partition = _cursor.partition
        AND message_offset BETWEEN _cursor.next_offset AND (_before->>_cursor.partition::text)::bigint - 1
        ON CONFLICT DO NOTHING;
    END LOOP;
END $$;

PERFORM configure_entry_points('trim_before', 'purge_queue', 'reschedule', 'seek_group');
