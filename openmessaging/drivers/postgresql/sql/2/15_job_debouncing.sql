-- Debouncing. An application's transaction must not lock the row of a job, for which workers would wait. So it adds its
-- call to job_newest_calls, and shares a lock on the unique key, which keeps the burst from ending before it commits.

-- Moves the newest committed call of a job into its row.
CREATE FUNCTION apply_newest_call(_queue text, _id text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM job_newest_calls WHERE job_id = _id AND queue = _queue) THEN
        RETURN;
    END IF;

    PERFORM FROM job_rows WHERE queue = _queue AND id = _id FOR NO KEY UPDATE;

    WITH calls AS (
        DELETE FROM job_newest_calls WHERE job_id = _id AND queue = _queue RETURNING *
    )
    UPDATE job_rows SET call = newest.call, due_ms = newest.due_ms, call_number = newest.number
    FROM (SELECT number, call, due_ms FROM calls ORDER BY number DESC LIMIT 1) newest
    WHERE queue = _queue AND id = _id AND coalesce(call_number, 0) < newest.number;
END $$;

-- Applies some calls whose jobs nobody has asked for, and drops those of deleted jobs. It waits for no job's row.
CREATE FUNCTION sweep_newest_calls(_limit int) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _queue text;
    _id text;
BEGIN
    FOR _id, _queue IN SELECT DISTINCT job_id, queue FROM job_newest_calls ORDER BY job_id, queue LIMIT _limit LOOP
        PERFORM FROM job_rows WHERE queue = _queue AND id = _id FOR NO KEY UPDATE SKIP LOCKED;
        IF FOUND OR NOT EXISTS (SELECT FROM job_rows WHERE queue = _queue AND id = _id) THEN
            PERFORM apply_newest_call(_queue, _id);
        END IF;
    END LOOP;
END $$;

-- Returns the advisory lock with which a worker keeps further transactions out of a job's burst.
CREATE FUNCTION burst_gate(_queue text, _id text) RETURNS bigint LANGUAGE sql IMMUTABLE AS $$
    SELECT hashtextextended('oms burst ' || _queue || ' ' || _id, 0)
$$;

-- Waits while a gate is closed, unless this transaction has passed it before: then the worker is waiting for it.
CREATE FUNCTION pass_gate(_gate bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _passed text = coalesce(current_setting('oms.passed_gates', true), '');
BEGIN
    IF strpos(_passed, _gate::text) > 0 THEN
        RETURN;
    END IF;
    PERFORM set_config('oms.passed_gates', left(_gate || ' ' || _passed, 2000), true);

    BEGIN
        PERFORM pg_advisory_xact_lock_shared(_gate);
        RAISE lock_not_available; -- Only a rollback frees the lock now. The server has room for few of them.
    EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
        RETURN;
    END;
END $$;

-- Keeps further transactions out of a burst, and waits for those that have joined it.
CREATE FUNCTION drain_burst(_queue text, _id text) RETURNS void LANGUAGE plpgsql SET lock_timeout = 900 AS $$
BEGIN
    PERFORM pg_advisory_xact_lock(burst_gate(_queue, _id));
    PERFORM FROM job_locks WHERE job_id = _id AND queue || '' = _queue FOR UPDATE;
END $$;

-- Gives a request's newest call to the holder of its unique key. Returns false if that job no longer holds the key.
CREATE FUNCTION join_burst(_request jsonb, _holder text, _is_joined boolean) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _queue text = _request->>'queue';
    _digest text = _request->'unique'->>0;
    _locked_for text;
BEGIN
    IF _is_joined THEN
        PERFORM pass_gate(burst_gate(_queue, _holder));
        SELECT job_id INTO _locked_for FROM job_locks WHERE queue = _queue AND digest = _digest FOR KEY SHARE;
    ELSE -- These senders take turns, because shared locks that overlap would keep the worker out.
        SELECT job_id INTO _locked_for FROM job_locks WHERE queue = _queue AND digest = _digest FOR NO KEY UPDATE;
    END IF;
    IF _locked_for IS DISTINCT FROM _holder THEN
        RETURN false;
    END IF;

    IF NOT EXISTS (SELECT FROM job_rows WHERE queue = _queue AND id = _holder) THEN -- A purge had to skip this lock.
        DELETE FROM job_locks WHERE queue = _queue AND digest = _digest;
        RETURN false;
    END IF;

    INSERT INTO job_newest_calls (job_id, queue, due_ms, call)
    VALUES (_holder, _queue, (_request->>'newest_due_ms')::bigint, decode(_request->>'newest_call', 'base64'));
    IF NOT _is_joined THEN
        PERFORM apply_newest_call(_queue, _holder);
    END IF;
    RETURN true;
END $$;

-- Takes a job's second unique key, and locks the first, which the request goes on to delete. Returns as
-- take_ids_and_key, or a refusal while an open transaction has joined the burst.
CREATE FUNCTION end_burst(_request jsonb) RETURNS jsonb LANGUAGE plpgsql SET lock_timeout = 25 AS $$
DECLARE
    _queue text = _request->>'queue';
    _id text = _request->'unique'->>1;
    _conflict jsonb;
BEGIN
    _conflict = take_ids_and_key(_request);
    IF _conflict IS NULL THEN
        -- Calls are still coming in after max_wait, so their transactions may never leave a gap.
        IF (SELECT due_ms > now_ms() - 1000 FROM job_rows WHERE queue = _queue AND id = _id AND call_number > 0) THEN
            PERFORM drain_burst(_queue, _id);
        END IF;

        PERFORM FROM job_locks WHERE job_id = _id AND queue || '' = _queue FOR UPDATE;
        PERFORM apply_newest_call(_queue, _id);
    END IF;
    RETURN _conflict;
EXCEPTION WHEN lock_not_available THEN
    RETURN jsonb_build_object(
        'is_busy', true,
        'reason', format('an open transaction has enqueued the job %s again', _id),
        'next_step', 'Try again when it has ended'
    );
END $$;
