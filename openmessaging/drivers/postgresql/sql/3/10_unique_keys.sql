-- Decides which job holds a unique key. An enqueue is merged only into a job that will still run.

-- Returns whether a job's ttl had passed when its running attempt began, or will have passed when its next can begin.
-- _taken_ms is when the job took its key. If that is after its first attempt, it was retried by hand and never expires.
CREATE FUNCTION is_too_late(_job job_rows, _taken_ms bigint) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _now bigint = now_ms();
    _last_attempt jsonb = _job.attempts->-1;
    _call jsonb;
    _due_ms bigint;
    _start_ms bigint;
BEGIN
    IF position('"ttl"' IN _job.call) = 0 OR _taken_ms > (_job.attempts->0->>'started_ms')::bigint THEN
        RETURN false;
    END IF;

    -- An enqueue gives a debounced job a new due time.
    _call = body_as_json(_job.call);
    IF jsonb_typeof(_call->'ttl') IS DISTINCT FROM 'number' OR _call->'burst' <> 'null' THEN
        RETURN false;
    END IF;

    _due_ms = coalesce(nullif(number_in(_call->>'due_ms', 18), 0), _job.due_ms, nullif(_job.enqueued_ms, 0), _now);
    _start_ms = CASE
        WHEN _job.state = 'running' AND _job.leased_until_ms > _now THEN _job.since_ms
        WHEN _job.state = 'retrying' THEN greatest(_now, _job.since_ms + (_last_attempt->>'delay_ms')::bigint)
        ELSE _now
    END;
    RETURN _start_ms >= _due_ms + (_call->>'ttl')::numeric * 1000;
END $$;

-- Returns whether the job that a lock names will still run, and so keeps its key.
CREATE FUNCTION holds_key(_lock job_locks) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _job job_rows;
BEGIN
    SELECT * INTO _job FROM job_rows WHERE queue = _lock.queue AND id = _lock.job_id;
    IF FOUND THEN
        RETURN is_live(_job.state) AND NOT _job.is_cancelled AND NOT is_too_late(_job, _lock.taken_ms);
    END IF;

    -- A sender of 0.4.0 stores its lock first, and has ten seconds to send its job. Such senders need the queue of
    -- notes. Without that queue, a lock that has no job was left behind by a purge.
    RETURN _lock.taken_ms > now_ms() - 10000 AND EXISTS (
        SELECT FROM job_queues q JOIN queues notes ON notes.name = _lock.queue || '.' || owner || '.job-notes'
        WHERE q.name = _lock.queue
    );
END $$;

-- Moves a key to another job, and returns false if its holder has changed. Unlike a deletion, this does not wait for
-- the transactions that share the lock.
CREATE FUNCTION pass_key(_queue text, _digest text, _from text, _to text, _at bigint) RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    UPDATE job_locks SET job_id = _to, taken_ms = _at WHERE queue = _queue AND digest = _digest AND job_id = _from;
    RETURN FOUND;
END $$;

-- Gives a unique key to a job. Returns null, or else the id of the other job that holds it. Without _id, it only looks.
CREATE OR REPLACE FUNCTION take_key(_queue text, _digest text, _id text, _at bigint) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
    _lock job_locks;
BEGIN
    LOOP
        INSERT INTO job_locks SELECT _queue, _digest, _id, _at WHERE _id IS NOT NULL ON CONFLICT DO NOTHING;
        IF FOUND THEN
            RETURN NULL;
        END IF;

        -- An old snapshot may show a deleted lock beside the one that its own transaction has taken.
        SELECT * INTO _lock FROM job_locks WHERE queue = _queue AND digest = _digest ORDER BY taken_ms DESC LIMIT 1;
        IF FOUND AND holds_key(_lock) THEN
            RETURN nullif(_lock.job_id, _id);
        END IF;

        IF _id IS NULL OR pass_key(_queue, _digest, _lock.job_id, _id, _at) THEN
            RETURN NULL;
        END IF;
    END LOOP;
END $$;

-- Frees one of a job's unique keys, or without _digest all of them.
--
-- A worker must not wait for an application's transaction. So a lock that a transaction shares is not deleted, but
-- left to clean_jobs. It is updated, so that a transaction with an old snapshot notices the change. That happens only
-- once, because each update makes such transactions fail.
-- The concatenation keeps the planner from searching by the queue.
CREATE OR REPLACE FUNCTION free_key(_queue text, _id text, _digest text = NULL) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    DELETE FROM job_locks WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM job_locks WHERE job_id = _id AND queue || '' = _queue AND digest = coalesce(_digest, digest)
        FOR UPDATE SKIP LOCKED
    ));

    PERFORM FROM job_locks WHERE job_id = _id AND queue || '' = _queue AND digest = coalesce(_digest, digest);
    IF NOT FOUND THEN
        RETURN;
    END IF;

    INSERT INTO job_holds VALUES (_queue, _id, now_ms()) ON CONFLICT DO NOTHING;
    UPDATE job_locks SET taken_ms = 0 WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM job_locks WHERE job_id = _id AND queue || '' = _queue AND digest = coalesce(_digest, digest)
        AND taken_ms <> 0 FOR NO KEY UPDATE SKIP LOCKED
    ));
END $$;
