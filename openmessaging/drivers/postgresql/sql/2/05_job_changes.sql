-- How calls, dead letters, records and notes change the rows of jobs. _at is when they were stored.

CREATE FUNCTION forget_job(_queue text, _id text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    DELETE FROM job_rows WHERE queue = _queue AND id = _id;
    PERFORM free_key(_queue, _id);
END $$;

-- Returns the history of a job with one more attempt. It keeps the first and the latest 20.
CREATE FUNCTION with_attempt(_attempts jsonb, _number int, _worker text, _at bigint) RETURNS jsonb LANGUAGE sql STABLE
AS $$
    SELECT CASE WHEN jsonb_array_length(_attempts) > 20 THEN _attempts - 1 ELSE _attempts END
        || jsonb_build_object('number', _number, 'worker', _worker, 'started_ms', _at)
$$;

CREATE FUNCTION with_ending(_attempts jsonb, _ending jsonb) RETURNS jsonb LANGUAGE sql IMMUTABLE AS $$
    SELECT jsonb_set(_attempts, '{-1}', (_attempts->-1) || _ending)
$$;

CREATE FUNCTION wake_waiters(_queue text, _id text) RETURNS void LANGUAGE sql AS $$
    SELECT pg_notify(current_schema, _queue || ' job ' || _id)
$$;

-- Calls and dead letters

-- Gives a call its row. Without a message id, it is a step that waits for earlier ones.
CREATE FUNCTION apply_call(_queue text, _job job_identity, _call bytea, _due_ms bigint, _at bigint) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    LOOP
        INSERT INTO job_rows (queue, id, task, since_ms, enqueued_ms, due_ms, message_id, redrives, call)
        VALUES (_queue, _job.id, _job.task, _at, _job.enqueued_ms, _due_ms, _job.message_id, _job.redrives, _call)
        ON CONFLICT DO NOTHING;
        IF FOUND THEN
            RETURN;
        END IF;

        DELETE FROM job_rows WHERE queue = _queue AND id = _job.id AND NOT is_kept(expires_ms, _at);
        EXIT WHEN NOT FOUND;
    END LOOP;

    UPDATE job_rows SET
        state = CASE WHEN is_cancelled THEN 'cancelled' ELSE 'waiting' END,
        attempts = CASE WHEN has_open_attempt THEN attempts - -1 ELSE attempts END,
        enqueued_ms = coalesce(nullif(enqueued_ms, 0), _job.enqueued_ms),
        call = CASE WHEN call_number IS NULL THEN _call ELSE call END,
        due_ms = CASE WHEN call_number IS NULL THEN _due_ms ELSE due_ms END,
        task = _job.task, message_id = _job.message_id, redrives = _job.redrives,
        since_ms = _at, attempt = 0, has_open_attempt = false,
        expires_ms = NULL, error = NULL, moved_to = NULL, letter_queue_id = NULL
    WHERE queue = _queue AND id = _job.id AND state <> 'done' AND (
        message_id IS NULL AND attempt = 0
        OR _job.message_id IS NOT NULL AND (redrives < _job.redrives OR state IN ('failed', 'unknown'))
    );
END $$;

-- Makes a job failed for as long as its dead letter is there.
CREATE FUNCTION apply_dead_letter(_queue text, _letter messages) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _fields jsonb = parse_json(_letter.fields::text);
    _job job_identity = identify_job(_letter.fields);
    _is_awaited boolean;
BEGIN
    IF _job.id IS NULL OR _fields->>'dead-letter.queue' IS DISTINCT FROM _queue THEN
        RETURN;
    END IF;

    INSERT INTO job_rows (queue, id, task, since_ms, enqueued_ms, message_id, call)
    VALUES (_queue, _job.id, _job.task, _letter.stored_ms, _job.enqueued_ms, _job.message_id, _letter.body)
    ON CONFLICT DO NOTHING;

    UPDATE job_rows SET
        state = 'failed', since_ms = _letter.stored_ms, expires_ms = NULL, redrives = _job.redrives,
        attempt = number_in(_fields->>'dead-letter.delivery-count', 9), error = _fields->>'dead-letter.reason',
        letter_queue_id = _letter.queue_id, letter_partition = _letter.partition, letter_offset = _letter.message_offset
    WHERE queue = _queue AND id = _job.id AND redrives <= _job.redrives AND state <> 'done' AND NOT is_cancelled
    RETURNING is_awaited INTO _is_awaited;

    IF _is_awaited THEN
        PERFORM wake_waiters(_queue, _job.id);
    END IF;
END $$;

-- Records

-- Cancels a job that has not ended, and returns whether there was one. A running job is left to its worker.
CREATE FUNCTION apply_cancellation(_queue text, _id text, _at bigint) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _job record;
BEGIN
    UPDATE job_rows SET
        is_cancelled = true,
        state = CASE state WHEN 'running' THEN state ELSE 'cancelled' END,
        since_ms = CASE state WHEN 'running' THEN since_ms ELSE _at END
    WHERE queue = _queue AND id = _id AND is_live(state)
    RETURNING state, is_awaited INTO _job;
    IF NOT FOUND THEN
        RETURN false;
    END IF;

    -- A transaction with an older snapshot would still take this job for the holder of its key.
    PERFORM free_key(_queue, _id);

    IF _job.state = 'running' THEN
        PERFORM pg_notify(current_schema, _queue || ' cancellations');
    ELSIF _job.is_awaited THEN
        PERFORM wake_waiters(_queue, _id);
    END IF;
    RETURN true;
END $$;

-- Returns a job's attempts after one more record, and whether the last of them is still open.
CREATE FUNCTION history_after(
    INOUT attempts jsonb, INOUT has_open_attempt boolean, _report job_report, _body bytea, _at bigint
) LANGUAGE plpgsql AS $$
DECLARE
    _is_of_open_attempt boolean = has_open_attempt AND (attempts->-1->'number')::int = _report.attempt;
    _ending jsonb;
BEGIN
    IF _report.worker IS NOT NULL THEN
        attempts = CASE WHEN _is_of_open_attempt THEN attempts - -1 ELSE attempts END;
        attempts = with_attempt(attempts, _report.attempt, _report.worker, _at);
        has_open_attempt = true;
        RETURN;
    END IF;

    IF _report.state = 'running' OR NOT _is_of_open_attempt THEN
        RETURN;
    END IF;

    has_open_attempt = false;
    IF _report.state = 'waiting' THEN
        attempts = attempts - -1;
        RETURN;
    END IF;

    _ending = jsonb_build_object('ended_ms', _at);
    IF _report.state <> 'done' THEN
        _ending = _ending || jsonb_build_object(
            'error', _report.error, 'exception', _report.exception, 'delay_ms', _report.delay_ms,
            'traceback', CASE WHEN _report.exception IS NOT NULL THEN body_as_text(_body) END
        );
    END IF;
    attempts = with_ending(attempts, _ending);
END $$;

-- Applies a record that belongs to no attempt: a request to cancel, or the end of a step that is skipped.
CREATE FUNCTION apply_skip(_queue text, _id text, _report job_report, _at bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _keep_ms bigint = _report.lasts * 1000;
    _is_awaited boolean;
BEGIN
    INSERT INTO job_rows (queue, id, task, since_ms, expires_ms) VALUES (_queue, _id, _report.task, _at, _at + _keep_ms)
    ON CONFLICT (queue, id) DO UPDATE SET keep_ms = _keep_ms;

    IF _report.state = 'cancelled' THEN
        PERFORM apply_cancellation(_queue, _id, _at);
        RETURN;
    END IF;

    UPDATE job_rows SET state = 'failed', error = _report.error, since_ms = _at, expires_ms = _at + _keep_ms
    WHERE queue = _queue AND id = _id AND state IN ('waiting', 'failed') AND message_id IS NULL AND since_ms <= _at
    RETURNING is_awaited INTO _is_awaited;

    IF _is_awaited THEN
        PERFORM wake_waiters(_queue, _id);
    END IF;
END $$;

-- Applies the record that hides a job: it was deleted, or moved to another queue.
CREATE FUNCTION apply_removal(_queue text, _id text, _report job_report, _at bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _is_cancelled boolean;
BEGIN
    UPDATE job_rows SET
        state = 'unknown', moved_to = _report.moved_to, letter_queue_id = NULL,
        expires_ms = CASE WHEN _report.moved_to IS NULL THEN 0 ELSE _at + 86400000 END
    WHERE queue = _queue AND id = _id AND redrives <= _report.redrives
    RETURNING is_cancelled INTO _is_cancelled;

    IF _is_cancelled THEN
        PERFORM apply_cancellation(_report.moved_to, _id, _at);
    END IF;
    PERFORM wake_waiters(_queue, _id);
END $$;

-- Applies the start, the progress or the end of an attempt, or the result of a group.
CREATE FUNCTION apply_attempt(_queue text, _id text, _report job_report, _body bytea, _at bigint) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    _lasts_ms bigint = _report.lasts * 1000;
    _call bytea = CASE WHEN _report.worker IS NOT NULL THEN nullif(_body, '') END;
    _state text = _report.state;
    _job record;
    _history record;
    _is_superseded boolean;
BEGIN
    LOOP
        SELECT ctid, state, redrives, attempt, attempts, has_open_attempt, is_cancelled, is_awaited, letter_queue_id
        INTO _job FROM job_rows WHERE queue = _queue AND id = _id FOR NO KEY UPDATE;
        EXIT WHEN FOUND;

        -- No message stands behind this row, so it must expire even if no further record comes.
        INSERT INTO job_rows (queue, id, task, since_ms, enqueued_ms, expires_ms)
        VALUES (_queue, _id, left(_report.task, 255), _at, coalesce(_report.enqueued_ms, 0), now_ms() + 86400000)
        ON CONFLICT DO NOTHING;
    END LOOP;

    _history = history_after(_job.attempts, _job.has_open_attempt, _report, _body, _at);

    _is_superseded = _job.state = 'done' OR _job.letter_queue_id IS NOT NULL
        OR (_report.redrives, _report.attempt) < (_job.redrives, _job.attempt);
    IF _is_superseded AND _state <> 'done' THEN
        UPDATE job_rows SET
            attempts = _history.attempts, has_open_attempt = _history.has_open_attempt, call = coalesce(_call, call),
            keep_ms = CASE _state WHEN 'failed' THEN _lasts_ms ELSE keep_ms END,
            since_ms = CASE WHEN _state = 'failed' AND state = 'failed' THEN _at ELSE since_ms END
        WHERE ctid = _job.ctid AND state IN ('waiting', 'failed');
        RETURN;
    END IF;

    IF _job.is_cancelled AND _state <> 'done' AND (_state, _job.state) <> ('running', 'running') THEN
        _state = 'cancelled';
    END IF;

    IF _lasts_ms = 0 AND NOT is_live(_report.state) THEN
        DELETE FROM job_rows WHERE ctid = _job.ctid;
    ELSE
        UPDATE job_rows SET
            since_ms = CASE WHEN (state, attempt) = (_state, _report.attempt) THEN since_ms ELSE _at END,
            expires_ms = CASE WHEN is_live(_report.state) THEN expires_ms ELSE _at + _lasts_ms END,
            leased_until_ms = CASE _state WHEN 'running' THEN _at + _lasts_ms END,
            checkpoint = CASE WHEN _state NOT IN ('done', 'cancelled') THEN checkpoint END,
            state = _state, redrives = _report.redrives, attempt = _report.attempt, keep_ms = _lasts_ms,
            attempts = _history.attempts, has_open_attempt = _history.has_open_attempt, call = coalesce(_call, call),
            encoding = _report.body, value = CASE WHEN _report.body <> '' THEN _body END, secrets = _report.secrets,
            error = _report.error, is_cancelled = is_cancelled OR _state = 'cancelled', letter_queue_id = NULL
        WHERE ctid = _job.ctid;
    END IF;

    IF _job.is_awaited AND NOT is_live(_state) THEN
        PERFORM wake_waiters(_queue, _id);
    END IF;
END $$;

CREATE FUNCTION apply_record(_queue text, _id text, _report job_report, _body bytea, _at bigint) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    _report.attempt = coalesce(_report.attempt, 0);
    _report.redrives = coalesce(_report.redrives, 0);

    IF _report.state = 'failed' AND _report.lasts < 0.001 AND _report.task IS NULL THEN
        PERFORM apply_removal(_queue, _id, _report, _at);
    ELSIF _report.state IN ('failed', 'cancelled') AND _report.attempt = 0 THEN
        PERFORM apply_skip(_queue, _id, _report, _at);
    ELSE
        PERFORM apply_attempt(_queue, _id, _report, _body, _at);
    END IF;
END $$;

-- Notes

-- Gives a unique key to a job. Returns null, or else the id of the other job that holds it. Without _id, it only looks.
CREATE FUNCTION take_key(_queue text, _digest text, _id text, _at bigint) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    _lock record;
BEGIN
    LOOP
        INSERT INTO job_locks SELECT _queue, _digest, _id, _at WHERE _id IS NOT NULL ON CONFLICT DO NOTHING;
        IF FOUND THEN
            RETURN NULL;
        END IF;

        -- A sender of 0.4.0 stores its lock first, and has ten seconds to send its job.
        SELECT l.ctid, job_id, coalesce(
            (SELECT is_live(state) AND NOT is_cancelled FROM job_rows WHERE queue = _queue AND id = job_id),
            taken_ms > now_ms() - 10000
        ) AS holds INTO _lock FROM job_locks l WHERE queue = _queue AND digest = _digest;
        IF _lock.holds THEN
            RETURN nullif(_lock.job_id, _id);
        ELSIF _id IS NULL THEN
            RETURN NULL;
        END IF;

        DELETE FROM job_locks WHERE ctid = _lock.ctid;
    END LOOP;
END $$;

-- Frees one of a job's unique keys, or without _digest all of them.
-- A lock that an application's transaction is using is skipped, so that no worker waits for that.
-- The concatenation keeps the planner from searching by the queue.
CREATE FUNCTION free_key(_queue text, _id text, _digest text = NULL) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    DELETE FROM job_locks WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM job_locks WHERE job_id = _id AND queue || '' = _queue AND digest = coalesce(_digest, digest)
        FOR UPDATE SKIP LOCKED
    ));
END $$;

CREATE FUNCTION apply_group_entry(_queue text, _key text, _body bytea) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _subject text = split_part(_key, '/', 1);
    _name text = split_part(_key, '/', 2);
    _member int = CASE _name WHEN 'plan' THEN -1 ELSE substring(_name FROM '^([0-9]{1,9})[.]')::int END;
BEGIN
    IF _body = '' OR _member IS NULL THEN
        DELETE FROM job_group_entries WHERE queue = _queue AND subject = _subject AND member = _member AND key = _key;
        RETURN;
    END IF;

    -- The lock on the plan puts the members in one order.
    PERFORM FROM job_group_entries WHERE queue = _queue AND subject = _subject AND member = -1 FOR NO KEY UPDATE;
    IF NOT EXISTS (SELECT FROM job_group_entries WHERE queue = _queue AND subject = _subject AND member = _member) THEN
        UPDATE job_group_entries SET members_left = members_left - 1,
            completed_by = CASE members_left WHEN 1 THEN _key END
        WHERE queue = _queue AND subject = _subject AND member = -1 AND members_left > 0;
    END IF;

    INSERT INTO job_group_entries (queue, subject, member, key, body, members_left) VALUES (
        _queue, _subject, _member, _key, _body,
        CASE _name WHEN 'plan' THEN number_in(body_as_json(_body)->>'members', 9) END
    ) ON CONFLICT DO NOTHING;
END $$;

-- An empty body deletes a note.
CREATE FUNCTION apply_note(_queue text, _key text, _task text, _body bytea, _at bigint) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    _kind text = split_part(_key, ':', 1);
    _subject text = substr(split_part(_key, '/', 1), length(_kind) + 2);
    _name text = split_part(_key, '/', 2);
BEGIN
    IF _kind = 'group' THEN
        PERFORM apply_group_entry(_queue, _key, _body);
    ELSIF _kind = 'unique' AND _body <> '' THEN
        PERFORM take_key(_queue, _subject, _name, _at);
    ELSIF _kind = 'unique' THEN
        PERFORM free_key(_queue, _name, _subject);
    ELSIF _kind = 'job' AND _body <> '' THEN
        PERFORM apply_call(_queue, (_subject, _task, NULL, 0, _at, NULL, false)::job_identity, _body, NULL, _at);
    ELSIF _kind = 'job' THEN
        UPDATE job_rows SET expires_ms = coalesce(expires_ms, _at + greatest(keep_ms, 1000))
        WHERE queue = _queue AND id = _subject AND is_cancelled AND message_id IS NULL;
    END IF;
END $$;
