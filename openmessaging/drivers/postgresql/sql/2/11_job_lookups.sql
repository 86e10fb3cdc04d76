-- Looking jobs up.

-- Returns a StoredJob without its history, a long call and a long value.
CREATE FUNCTION summarize_job(_queue text, _id text, _now bigint, _with_call boolean = false) RETURNS jsonb
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN jsonb_strip_nulls(jsonb_build_object(
        'id', id, 'state', shown_state(state, leased_until_ms, is_cancelled, _now), 'since_ms', since_ms, 'task', task,
        'attempt', attempt, 'worker', attempts->-1->'worker',
        'started_ms', CASE WHEN has_open_attempt THEN attempts->-1->'started_ms' END,
        'enqueued_ms', enqueued_ms, 'due_ms', due_ms, 'encoding', encoding,
        'value', CASE WHEN state = 'running'
        AND length(value) <= 200 THEN translate(encode(value, 'base64'), E'\n', '') END,
        'secrets', secrets, 'error', error, 'moved_to', moved_to, 'delay_ms', attempts->-1->'delay_ms',
        'run_ms', (attempts->-1->>'ended_ms')::bigint - (attempts->-1->>'started_ms')::bigint,
        'call', CASE WHEN _with_call AND length(call) <= 8192 THEN translate(encode(call, 'base64'), E'\n', '') END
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
    PERFORM apply_newest_call(_queue, _id);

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
        AND is_kept(expires_ms, _now)
        AND (_shown = shown_state(state, leased_until_ms, is_cancelled, _now)) IS NOT false
        ORDER BY since_ms DESC, id DESC LIMIT _limit;
    ELSE
        RETURN QUERY SELECT since_ms, id FROM job_rows
        WHERE queue = _queue AND task = _task AND state = _stored AND (since_ms, id) < (_before_ms, _before_id)
        AND is_kept(expires_ms, _now)
        AND (_shown = shown_state(state, leased_until_ms, is_cancelled, _now)) IS NOT false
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
    RETURN QUERY SELECT summarize_job(_queue, id, _now, _with_call => true) FROM (
        SELECT id FROM unnest(_states) stored,
            newest_jobs(_queue, stored, _state, _task, _before_ms, _before_id, _limit, _now)
        ORDER BY since_ms DESC, id COLLATE "C" DESC LIMIT _limit
    ) page;
END $$;

-- See JobTable.count. It reads the whole of one index, but only those rows that are running or have expired.
CREATE FUNCTION count_jobs(_queue text) RETURNS TABLE (task text, state text, count bigint)
LANGUAGE plpgsql STABLE AS $$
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

-- See JobTable.timeline. It reads only the rows that have ended within the intervals.
CREATE FUNCTION job_timeline(_queue text, _start_ms bigint, _step_ms bigint, _end_ms bigint)
RETURNS TABLE (task text, state text, number bigint, count bigint) LANGUAGE plpgsql STABLE AS $$
#variable_conflict use_column
DECLARE
    _now bigint = now_ms();
BEGIN
    RETURN QUERY SELECT task, state, (since_ms - _start_ms) / _step_ms, count(*) FROM job_rows
    WHERE queue = _queue AND state IN ('done', 'failed') AND since_ms >= 0
    AND since_ms >= _start_ms AND since_ms < _end_ms AND is_kept(expires_ms, _now)
    GROUP BY 1, 2, 3;
END $$;

-- The workers of each queue. Connections would not tell, since a pooler hides them.
CREATE TABLE job_workers (queue text, worker text, until_ms bigint NOT NULL, PRIMARY KEY (queue, worker));

-- See JobTable.announce.
CREATE FUNCTION announce_worker(_queue text, _worker text, _lasts_ms bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _now bigint = now_ms();
BEGIN
    SET LOCAL synchronous_commit = off; -- It is repeated anyway.
    INSERT INTO job_workers VALUES (_queue, _worker, _now + _lasts_ms)
    ON CONFLICT (queue, worker) DO UPDATE SET until_ms = excluded.until_ms;

    DELETE FROM job_workers WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM job_workers WHERE queue = _queue AND until_ms <= _now FOR UPDATE SKIP LOCKED
    ));
END $$;

-- See JobTable.workers.
CREATE FUNCTION list_workers(_queue text) RETURNS SETOF text LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN QUERY SELECT worker FROM job_workers WHERE queue = _queue AND until_ms > now_ms();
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
CREATE FUNCTION completed_group(_queue text, _key text) RETURNS TABLE (key text, body bytea)
LANGUAGE plpgsql STABLE AS $$
#variable_conflict use_column
DECLARE
    _subject text = split_part(_key, '/', 1);
    _completed_by text;
BEGIN
    SELECT completed_by INTO _completed_by FROM job_group_entries
    WHERE queue = _queue AND subject = _subject AND member = -1;
    IF FOUND AND _completed_by IS DISTINCT FROM _key THEN
        RETURN NEXT;
        RETURN;
    END IF;

    RETURN QUERY SELECT key, body FROM job_group_entries
    WHERE queue = _queue AND subject = _subject AND (_completed_by = _key OR key = _key) ORDER BY number;
END $$;

PERFORM configure_entry_points(
    'get_job', 'await_job', 'job_ready_in', 'list_jobs', 'count_jobs', 'job_owners', 'completed_group',
    'job_timeline', 'announce_worker', 'list_workers'
);
