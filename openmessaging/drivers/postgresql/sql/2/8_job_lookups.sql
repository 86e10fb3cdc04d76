-- Looking jobs up, and what an operator does with one.

-- Returns a StoredJob without its call, its history and a long value.
CREATE FUNCTION summarize_job(_queue text, _id text, _now bigint) RETURNS jsonb LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN jsonb_strip_nulls(jsonb_build_object(
        'id', id, 'state', shown_state(state, leased_until_ms, is_cancelled, _now), 'since_ms', since_ms, 'task', task,
        'attempt', attempt, 'worker', attempts->-1->'worker',
        'started_ms', CASE WHEN has_open_attempt THEN attempts->-1->'started_ms' END,
        'enqueued_ms', enqueued_ms, 'due_ms', due_ms, 'encoding', encoding,
        'value', CASE WHEN state = 'running' AND length(value) <= 200 THEN translate(encode(value, 'base64'), E'\n', '') END,
        'secrets', secrets, 'error', error, 'moved_to', moved_to
    )) FROM job_rows WHERE queue = _queue AND id = _id;
END $$;

CREATE FUNCTION read_job(_queue text, _id text) RETURNS TABLE (job jsonb, call bytea, value bytea)
LANGUAGE plpgsql STABLE AS $$
DECLARE
    _now bigint = now_ms();
BEGIN
    RETURN QUERY SELECT
        summarize_job(_queue, _id, _now)
            || jsonb_build_object('attempts', CASE WHEN has_open_attempt THEN attempts - -1 ELSE attempts END),
        j.call, j.value
    FROM job_rows j WHERE queue = _queue AND id = _id AND is_kept(expires_ms, _now);
END $$;

CREATE FUNCTION get_job(_queue text, _id text) RETURNS TABLE (job jsonb, call bytea, value bytea) LANGUAGE plpgsql AS $$
BEGIN
    RETURN QUERY SELECT * FROM read_job(_queue, _id);
    IF FOUND THEN
        RETURN;
    END IF;

    -- A client of 0.4.0 may have sent the note of this step in a transaction.
    IF (SELECT admit(_queue || '.' || owner || '.job-notes') FROM job_queues WHERE name = _queue) THEN
        RETURN QUERY SELECT * FROM read_job(_queue, _id);
    END IF;
END $$;

-- Has a job's end notify its waiters, and returns false if it has ended. Other jobs end without a notification.
CREATE FUNCTION await_job(_queue text, _id text) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    SET LOCAL synchronous_commit = off; -- Waiters also poll, so this may be lost.
    UPDATE job_rows SET is_awaited = true WHERE queue = _queue AND id = _id AND is_live(state);
    RETURN FOUND;
END $$;

-- As `ready_in`: 0 if a job has ended, or without _id if a running job of the queue is cancelled; otherwise null.
CREATE FUNCTION job_ready_in(_queue text, _id text) RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
    IF _id IS NULL THEN
        RETURN (SELECT 0 FROM job_rows WHERE queue = _queue AND is_cancelled AND state = 'running' LIMIT 1);
    END IF;

    PERFORM FROM job_rows
    WHERE queue = _queue AND id = _id AND is_live(shown_state(state, leased_until_ms, is_cancelled, now_ms()));
    RETURN CASE WHEN NOT FOUND THEN 0 END;
END $$;

-- Returns the newest jobs in one stored state, with or without a task. Each query here can only follow its index.
CREATE FUNCTION newest_jobs(
    _queue text, _stored text, _shown text, _task text, _before_ms bigint, _before_id text, _limit int, _now bigint
) RETURNS TABLE (since_ms bigint, id text) LANGUAGE plpgsql STABLE AS $$
#variable_conflict use_column
BEGIN
    IF _task IS NULL THEN
        RETURN QUERY SELECT since_ms, id FROM job_rows
        WHERE queue = _queue AND state = _stored AND since_ms >= 0 AND (since_ms, id) < (_before_ms, _before_id)
        AND is_kept(expires_ms, _now) AND (_shown = shown_state(state, leased_until_ms, is_cancelled, _now)) IS NOT false
        ORDER BY since_ms DESC, id DESC LIMIT _limit;
    ELSE
        RETURN QUERY SELECT since_ms, id FROM job_rows
        WHERE queue = _queue AND task = _task AND state = _stored AND (since_ms, id) < (_before_ms, _before_id)
        AND is_kept(expires_ms, _now) AND (_shown = shown_state(state, leased_until_ms, is_cancelled, _now)) IS NOT false
        ORDER BY since_ms DESC, id DESC LIMIT _limit;
    END IF;
END $$;

-- See JobTable.page. It merges the newest jobs of each state that may be shown as the wanted one.
CREATE FUNCTION list_jobs(_queue text, _state text, _task text, _before_ms bigint, _before_id text, _limit int)
RETURNS SETOF jsonb LANGUAGE plpgsql STABLE AS $$
DECLARE
    _now bigint = now_ms();
    _states text[] = CASE
        WHEN _state IS NULL THEN '{waiting,running,retrying,done,failed,cancelled}'
        WHEN _state IN ('retrying', 'cancelled') THEN ARRAY[_state, 'running']
        ELSE ARRAY[nullif(_state, 'unknown')]
    END;
BEGIN
    RETURN QUERY SELECT summarize_job(_queue, id, _now) FROM (
        SELECT id FROM unnest(_states) stored,
            newest_jobs(_queue, stored, _state, _task, _before_ms, _before_id, _limit, _now)
        ORDER BY since_ms DESC, id COLLATE "C" DESC LIMIT _limit
    ) page;
END $$;

-- See JobTable.count. It reads the whole of one index, but only those rows that are running or have expired.
CREATE FUNCTION count_jobs(_queue text) RETURNS TABLE (task text, state text, count bigint) LANGUAGE plpgsql STABLE AS $$
#variable_conflict use_column
DECLARE
    _now bigint = now_ms();
BEGIN
    RETURN QUERY SELECT task, state, sum(count)::bigint FROM (
        SELECT task, state, count(*) FROM job_rows
        WHERE queue = _queue AND task IS NOT NULL AND state <> 'running' GROUP BY task, state
        UNION ALL
        SELECT task, shown_state(state, leased_until_ms, is_cancelled, _now), 1 FROM job_rows
        WHERE queue = _queue AND state = 'running' AND since_ms >= 0
        UNION ALL
        SELECT task, shown_state(state, leased_until_ms, is_cancelled, _now), -1
        FROM (SELECT * FROM job_rows WHERE expires_ms <= _now OFFSET 0) expired WHERE queue = _queue
    ) parts WHERE state <> 'unknown' GROUP BY task, state HAVING sum(count) > 0;
END $$;

-- See JobTable.owners. It takes one step in the index for each queue that has rows.
CREATE FUNCTION job_owners() RETURNS TABLE (queue text, owner text) LANGUAGE plpgsql STABLE AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY WITH RECURSIVE with_rows (name) AS (
        (SELECT queue FROM job_rows WHERE since_ms >= 0 ORDER BY queue LIMIT 1)
        UNION ALL
        SELECT (SELECT queue FROM job_rows WHERE queue > name AND since_ms >= 0 ORDER BY queue LIMIT 1)
        FROM with_rows WHERE name IS NOT NULL
    )
    SELECT name, (SELECT owner FROM job_queues q WHERE q.name = known.name COLLATE "default" AND is_imported) FROM (
        SELECT name FROM with_rows WHERE name IS NOT NULL UNION SELECT name FROM job_queues JOIN queues USING (name)
    ) known;
END $$;

-- See JobTable.completed_group. A single row of nulls stands for None.
CREATE FUNCTION completed_group(_queue text, _key text) RETURNS TABLE (key text, body bytea) LANGUAGE plpgsql STABLE AS $$
#variable_conflict use_column
DECLARE
    _subject text = split_part(_key, '/', 1);
    _completed_by text;
BEGIN
    SELECT completed_by INTO _completed_by FROM job_group_entries WHERE queue = _queue AND subject = _subject AND member = -1;
    IF FOUND AND _completed_by IS DISTINCT FROM _key THEN
        RETURN NEXT;
        RETURN;
    END IF;

    RETURN QUERY SELECT key, body FROM job_group_entries
    WHERE queue = _queue AND subject = _subject AND (_completed_by = _key OR key = _key) ORDER BY number;
END $$;

-- Copies a record that belongs to no delivery to the side queue of states, if there is one.
CREATE FUNCTION copy_record(_queue text, _id text, _report jsonb) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM send_to_side_queue(
        states.name, _id,
        jsonb_build_object('job', (jsonb_build_object('lasts', coalesce(config->'retention_age', '0')) || _report)::text),
        '', (true, true), false
    ) FROM job_queues q JOIN queues states ON states.name = _queue || '.' || owner || '.job-states' WHERE q.name = _queue;
END $$;

CREATE FUNCTION cancel_job(_queue text, _id text) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF NOT apply_cancellation(_queue, _id, now_ms()) THEN
        RETURN EXISTS (SELECT FROM read_job(_queue, _id) WHERE job->>'state' = 'cancelled');
    END IF;

    PERFORM send_to_side_queue(_queue || '.' || owner || '.job-cancellations', _id, '{}', '1', (true, true), false)
    FROM job_queues WHERE name = _queue;
    PERFORM copy_record(_queue, _id, '{"state": "cancelled"}');
    RETURN true;
END $$;

-- Failed jobs

CREATE FUNCTION dead_letter_of(_queue text, _id text) RETURNS SETOF messages LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN QUERY SELECT m.* FROM (SELECT * FROM job_rows WHERE queue = _queue AND id = _id LIMIT 1) job, LATERAL (
        SELECT * FROM messages
        WHERE queue_id = letter_queue_id AND partition = letter_partition AND message_offset = letter_offset LIMIT 1
    ) m;
END $$;

-- Returns the delivery of a job's dead letter to the group `redrive`, which is then locked; nulls if it has none.
-- The earlier letters that the group has not read get deliveries too, so that this one can be settled out of turn.
CREATE FUNCTION lock_dead_letter(_queue text, _id text) RETURNS deliveries LANGUAGE plpgsql AS $$
DECLARE
    _config CONSTANT jsonb = '{"invisible_time": 30.0, "backoff": {"max_delivery": 1000000}}';
    _letter record;
    _group groups;
    _next_offset bigint;
    _delivery deliveries;
BEGIN
    SELECT name, partition, message_offset INTO _letter FROM dead_letter_of(_queue, _id) JOIN queues ON id = queue_id;
    IF NOT FOUND THEN
        RETURN NULL;
    END IF;

    PERFORM join_group(_letter.name, NULL, 'redrive', _config, false, '0', NULL);
    _group = lock_group(_letter.name, 'redrive');
    _next_offset = (SELECT next_offset FROM cursors WHERE group_id = _group.id AND partition = _letter.partition);

    INSERT INTO deliveries (group_id, message_offset, visible_ms, partition, priority, attempt, size)
    SELECT _group.id, message_offset, 0, partition, 5, 0, length(body) FROM messages
    WHERE queue_id = _group.queue_id AND partition = _letter.partition
    AND message_offset BETWEEN _next_offset AND _letter.message_offset;
    UPDATE cursors SET next_offset = greatest(next_offset, _letter.message_offset + 1), due_ms = 0
    WHERE group_id = _group.id AND partition = _letter.partition;

    SELECT * INTO _delivery FROM deliveries
    WHERE group_id = _group.id AND partition = _letter.partition AND message_offset = _letter.message_offset;
    IF _delivery.token IS NOT NULL AND _delivery.visible_ms > now_ms() THEN
        PERFORM refuse(1502, 'a redrive holds the dead letter of the job ' || _id, 'Try again when it has ended');
    END IF;
    RETURN _delivery;
END $$;

CREATE FUNCTION settle_dead_letter(_delivery deliveries) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM finish(g, _delivery.partition, _delivery.message_offset, _delivery.message_offset, NULL)
    FROM groups g WHERE id = _delivery.group_id;
END $$;

-- See JobTable.retry.
CREATE FUNCTION retry_job(_id text, _request jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    _queue text = _request->>'queue';
    _delivery deliveries = lock_dead_letter(_queue, _id);
    _conflict jsonb;
BEGIN
    IF _delivery.group_id IS NULL THEN
        RETURN 'false';
    END IF;

    _conflict = store_request(_request || jsonb_build_object('group', owner), false) FROM job_queues WHERE name = _queue;
    IF _conflict IS NOT NULL THEN
        RETURN _conflict;
    END IF;

    PERFORM settle_dead_letter(_delivery);
    RETURN 'true';
END $$;

CREATE FUNCTION delete_job(_queue text, _id text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _report jsonb;
BEGIN
    PERFORM settle_dead_letter(lock_dead_letter(_queue, _id));

    DELETE FROM job_rows WHERE queue = _queue AND id = _id AND state = 'failed'
    RETURNING jsonb_build_object('state', state, 'lasts', 1e-9, 'attempt', attempt, 'redrives', redrives) INTO _report;
    IF FOUND THEN
        PERFORM copy_record(_queue, _id, _report);
    END IF;
END $$;

-- Deletes some of the jobs that have expired, and returns whether there may be more.
CREATE FUNCTION clean_jobs() RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _step_size CONSTANT int = 5000;
    _now bigint = now_ms();
    _expired tid[] = ARRAY(
        SELECT ctid FROM job_rows WHERE expires_ms <= _now ORDER BY expires_ms LIMIT _step_size FOR UPDATE SKIP LOCKED
    );
BEGIN
    DELETE FROM job_rows WHERE ctid = ANY (_expired);
    DELETE FROM job_graces WHERE visible_ms < _now - 86400000;
    RETURN cardinality(_expired) = _step_size;
END $$;

-- See JobTable.forget_older.
CREATE FUNCTION forget_older_jobs(_queue text, _age_ms bigint) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _before_ms bigint = now_ms() - _age_ms;
BEGIN
    DELETE FROM job_rows WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM job_rows WHERE queue = _queue AND state = 'done' AND since_ms >= 0 AND since_ms < _before_ms
        ORDER BY since_ms LIMIT 5000 FOR UPDATE SKIP LOCKED
    ));
    RETURN FOUND;
END $$;

PERFORM configure_entry_points(
    'get_job', 'await_job', 'job_ready_in', 'list_jobs', 'count_jobs', 'job_owners', 'completed_group', 'cancel_job',
    'dead_letter_of', 'retry_job', 'delete_job', 'clean_jobs', 'forget_older_jobs'
);
