-- Jobs whose messages are taken away before their end. Such a job's row is replaced by one in the state `unknown`, whose
-- `error` is the reason. So all that concerns ids, keys and workflows treats it as gone, in clients of any version.

-- How many dropped jobs a queue remembers, for a day each. A purge writes their rows while it locks the queue.
CREATE FUNCTION max_dropped_jobs() RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT 20000';

CREATE FUNCTION drop_job(_queue text, _id text, _reason text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _now bigint = now_ms();
    _job record;
BEGIN
    DELETE FROM job_rows WHERE queue = _queue AND id = _id RETURNING task, is_awaited INTO _job;
    IF NOT FOUND THEN
        RETURN;
    END IF;

    PERFORM free_key(_queue, _id);
    INSERT INTO job_rows (queue, id, task, state, error, since_ms, expires_ms)
    VALUES (_queue, _id, _job.task, 'unknown', _reason, _now, _now + 86400000);
    IF _job.is_awaited THEN
        PERFORM wake_waiters(_queue, _id);
    END IF;
END $$;

-- Deletes the rows of a queue's dropped jobs, except for so many of the newest.
CREATE FUNCTION forget_drops(_queue text, _kept int) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    DELETE FROM job_rows WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM job_rows WHERE queue = _queue AND state = 'unknown' AND since_ms >= 0 AND moved_to IS NULL
        ORDER BY since_ms DESC, id DESC OFFSET _kept
    ));
END $$;

-- Drops the jobs of the messages before an offset, which are deleted. A job whose message was acknowledged, before
-- _committed, is only forgotten, and a running one goes on without it. A cancelled job stays so for a day.
CREATE FUNCTION drop_jobs_before(_queue queues, _partition int, _end bigint, _committed bigint, _reason text)
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _first bigint = (SELECT first_offset FROM partitions WHERE queue_id = _queue.id AND partition = _partition);
    _now bigint = now_ms();
    _has_dropped boolean = false;
    _job record;
BEGIN
    -- A purge has mostly taken all such rows before, and reading a million messages would take long.
    PERFORM FROM job_rows
    WHERE queue = _queue.name AND state IN ('cancelled', 'retrying', 'running', 'waiting') AND since_ms >= 0
    ORDER BY state, since_ms LIMIT 1;
    IF NOT FOUND THEN
        RETURN;
    END IF;

    FOR _job IN
        SELECT id, state, message_offset FROM messages, job_that_needs(_queue.name, fields)
        WHERE queue_id = _queue.id AND partition = _partition AND message_offset BETWEEN _first AND _end - 1
    LOOP
        IF _job.state = 'running' AND _job.message_offset < _committed THEN
            UPDATE job_rows SET expires_ms = coalesce(expires_ms, _now + 86400000)
            WHERE queue = _queue.name AND id = _job.id;
            CONTINUE;
        END IF;

        UPDATE job_rows SET
            since_ms = CASE state WHEN 'cancelled' THEN since_ms ELSE _now END,
            state = 'cancelled', expires_ms = _now + 86400000, leased_until_ms = NULL, checkpoint = NULL
        WHERE queue = _queue.name AND id = _job.id AND is_cancelled;
        CONTINUE WHEN FOUND;

        IF _job.message_offset < _committed THEN
            PERFORM forget_job(_queue.name, _job.id);
        ELSE
            PERFORM drop_job(_queue.name, _job.id, _reason);
            _has_dropped = true;
        END IF;
    END LOOP;

    IF _has_dropped THEN
        PERFORM forget_drops(_queue.name, max_dropped_jobs());
    END IF;
END $$;

CREATE FUNCTION is_join(_fields json) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT CASE WHEN strpos(_fields::text, '"oms.join"') > 0 THEN parse_json(_fields::text)->>'task.name' = 'oms.join' END
$$;

-- Sends copies of joins that are dropped. A join is no job, and a group whose members have all run would never end.
CREATE FUNCTION send_joins_again(_name text, _joins tid[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO pending (due_ms, partition, priority, queue, key, fields, body)
    SELECT 0, base_partition, priority, _name, key, fields, body
    FROM messages m JOIN partitions USING (queue_id, partition) WHERE m.ctid = ANY (_joins);

    IF FOUND THEN
        PERFORM pg_notify(current_schema, _name);
    END IF;
END $$;

-- Deletes the messages before an offset, and returns their number. Their jobs are dropped for a reason.
CREATE FUNCTION trim_jobs_before(_name text, _partition int, _offset bigint, _reason text) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    _queue queues = lock_queue(_name);
    _committed bigint;
    _owner groups;
BEGIN
    -- The order makes the planner use an index that begins with the queue.
    PERFORM FROM job_rows WHERE queue = _name AND since_ms >= 0 ORDER BY state, since_ms LIMIT 1;
    IF FOUND THEN
        SELECT committed_offset INTO _committed FROM job_queues q, groups g JOIN progress ON group_id = g.id
        WHERE q.name = _name AND g.queue = _name AND g.name = q.owner AND partition = _partition;

        IF _committed < _offset THEN -- Workers lock their deliveries before the rows, so this does too.
            _owner = lock_group(_name, (SELECT owner FROM job_queues WHERE name = _name));
            IF _reason <> 'purged' THEN -- A purge takes the groups too.
                PERFORM send_joins_again(_name, ARRAY(
                    SELECT ctid FROM messages WHERE queue_id = _queue.id AND partition = _partition
                    AND message_offset BETWEEN _committed AND _offset - 1
                    AND is_join(fields) AND NOT is_settled(_owner.id, _partition, message_offset)
                ));
            END IF;

            PERFORM finish(_owner, _partition, _committed, _offset - 1, NULL);
        END IF;

        PERFORM drop_jobs_before(_queue, _partition, _offset, _committed, _reason);
    END IF;

    UPDATE job_rows SET letter_queue_id = NULL, expires_ms = since_ms + keep_ms
    WHERE letter_queue_id = _queue.id AND letter_partition = _partition AND letter_offset < _offset;

    RETURN trim_messages(_name, _partition, _offset);
END $$;

CREATE OR REPLACE FUNCTION trim_before(_name text, _partition int, _offset bigint) RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
    RETURN trim_jobs_before(_name, _partition, _offset, 'retention');
END $$;

CREATE OR REPLACE FUNCTION reschedule(_name text, _message_id text, _due_ms bigint) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    _fields json = (SELECT fields FROM pending WHERE message_id = _message_id LIMIT 1);
    _job job_identity = identify_job(_fields);
BEGIN
    IF NOT reschedule_message(_name, _message_id, _due_ms) THEN
        RETURN false;
    END IF;

    IF _due_ms IS NULL THEN
        PERFORM drop_job(_name, id, 'cancelled') FROM job_that_needs(_name, _fields);
    ELSE
        UPDATE job_rows SET due_ms = _due_ms WHERE queue = _name AND id = _job.id;
    END IF;
    RETURN true;
END $$;

-- A job that its group skips is dropped, and waits again if the group returns to it. A cancelled one stays so.
CREATE OR REPLACE FUNCTION seek_group(_name text, _group_name text, _offsets jsonb, _ms bigint) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    _queue queues = lock_queue(_name);
    _group groups = lock_group(_name, _group_name);
    _before jsonb = (SELECT jsonb_object_agg(partition, next_offset) FROM progress WHERE group_id = _group.id);
    _delivered_joins tid[] = ARRAY(
        SELECT m.ctid FROM deliveries d JOIN messages m USING (partition, message_offset)
        WHERE d.group_id = _group.id AND m.queue_id = _queue.id AND is_join(fields)
    );
    _cursor progress;
    _last_passed bigint;
BEGIN
    PERFORM seek_cursors(_name, _group_name, _offsets, _ms);

    FOR _cursor IN
        SELECT p.* FROM job_queues q, groups g JOIN progress p ON group_id = g.id
        WHERE q.name = _name AND q.owner = _group_name AND g.queue = _name AND g.name = _group_name
    LOOP
        PERFORM drop_job(_name, id, 'skipped') FROM messages, job_that_needs(_name, fields) WHERE state <> 'cancelled'
        AND queue_id = _cursor.queue_id AND partition = _cursor.partition AND message_offset < _cursor.committed_offset;
        IF FOUND THEN
            PERFORM forget_drops(_name, max_dropped_jobs());
        END IF;

        _last_passed = (_before->>_cursor.partition::text)::bigint - 1;
        PERFORM send_joins_again(_name, ARRAY(
            SELECT ctid FROM messages WHERE queue_id = _queue.id AND partition = _cursor.partition
            AND message_offset > coalesce(_last_passed, -1) AND message_offset < _cursor.next_offset AND is_join(fields)
            UNION ALL
            SELECT ctid FROM messages
            WHERE ctid = ANY (_delivered_joins) AND partition = _cursor.partition AND message_offset < _cursor.next_offset
        ));

        DELETE FROM job_rows WHERE ctid = ANY (ARRAY(
            SELECT dropped.ctid FROM messages, identify_job(fields) job, LATERAL (
                SELECT ctid, state, moved_to FROM job_rows WHERE queue = _name AND id = job.id LIMIT 1
            ) dropped
            WHERE queue_id = _cursor.queue_id AND partition = _cursor.partition
            AND message_offset BETWEEN _cursor.next_offset AND _last_passed AND state = 'unknown' AND moved_to IS NULL
        ));

        INSERT INTO job_rows (queue, id, task, since_ms, enqueued_ms, message_id, redrives, call)
        SELECT _name, id, task, stored_ms, enqueued_ms, message_id, redrives, body FROM messages, identify_job(fields)
        WHERE queue_id = _cursor.queue_id AND partition = _cursor.partition
        AND message_offset BETWEEN _cursor.next_offset AND _last_passed
        ON CONFLICT DO NOTHING;
    END LOOP;
END $$;

PERFORM configure_entry_points('trim_before', 'reschedule', 'seek_group');
