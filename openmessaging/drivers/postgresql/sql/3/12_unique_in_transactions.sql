-- An enqueue in an application's transaction is merged only into a job that starts after the commit.
--
-- It shares the lock on the key of a job that waits, which keeps claims from starting that job. If the job has started,
-- the enqueue makes a new one, which takes the key over and follows it. A job can still be cancelled, expire or start
-- in spite of the lock, so the commit looks at it once more, and stores the enqueue's own job if need be.
--
-- The exception is a sender that may not follow a running job. That job takes its enqueue, unless it ends first.

-- The enqueues that the commit has to check, one for each job. No row is ever committed.
CREATE TABLE job_merges (
    transaction_id bigint,
    queue text,
    job_id text,
    request jsonb NOT NULL,
    PRIMARY KEY (transaction_id, queue, job_id)
);

-- Returns whether a row may have changed since the transaction's snapshot, which above READ COMMITTED can be old.
CREATE FUNCTION is_outdated(_table regclass, _row tid) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF current_setting('transaction_isolation') NOT IN ('repeatable read', 'serializable') THEN
        RETURN false;
    END IF;

    BEGIN
        EXECUTE format('SELECT FROM %s WHERE ctid = $1 FOR SHARE NOWAIT', _table) USING _row;
        RAISE no_data_found; -- Only a rollback frees the lock now. Workers would wait for it.
    EXCEPTION
        WHEN no_data_found THEN RETURN false;
        WHEN serialization_failure OR lock_not_available THEN RETURN true;
    END;
END $$;

-- Returns whether a job waits, and no worker has it. A job that was claimed ahead is waiting too, but has a lease.
CREATE FUNCTION awaits_claim(_queue text, _id text) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _job record;
BEGIN
    SELECT ctid, state, leased_until_ms INTO _job FROM job_rows WHERE queue = _queue AND id = _id;
    IF NOT FOUND THEN -- A sender of 0.4.0 is about to send it.
        RETURN true;
    END IF;

    IF _job.state NOT IN ('waiting', 'retrying') OR _job.leased_until_ms > now_ms() THEN
        RETURN false;
    END IF;
    RETURN NOT is_outdated('job_rows', _job.ctid);
END $$;

-- Keeps claims from starting a job until the transaction ends. Returns false if the job no longer has the key.
CREATE FUNCTION share_key(_queue text, _digest text, _holder text) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    PERFORM FROM job_locks WHERE queue = _queue AND digest = _digest AND job_id = _holder FOR KEY SHARE;
    RETURN FOUND;
END $$;

-- Has the commit check that a job can still serve a request. Of a burst, it is the newest request that counts.
CREATE FUNCTION check_at_commit(_request jsonb, _holder text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF _request ? 'is_committing' THEN
        RETURN;
    END IF;

    INSERT INTO job_merges VALUES (txid_current(), _request->>'queue', _holder, _request)
    ON CONFLICT (transaction_id, queue, job_id) DO UPDATE SET request = _request WHERE _request ? 'newest_call';
END $$;

-- Returns whether a request makes a new job behind one that a worker has.
CREATE FUNCTION may_follow(_request jsonb, _holder text) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF _request ? 'is_committing' THEN
        RETURN true;
    END IF;

    -- A trigger cannot tell a running job's own writes from others, and following those would never end.
    IF pg_trigger_depth() > 0 THEN
        RETURN NOT EXISTS (
            SELECT FROM job_rows WHERE queue = _request->>'queue' AND id = _holder AND state = 'running'
        );
    END IF;
    RETURN _request->'follows_running' IS DISTINCT FROM 'false';
END $$;

-- Merges a request into the holder of its unique key. Returns false if it has to try the key again, which it may
-- have taken over.
CREATE FUNCTION merge_unique(_request jsonb, _holder text) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _queue text = _request->>'queue';
    _digest text = _request->'unique'->>0;
    _id text = _request->'unique'->>1;
    _now bigint = now_ms();
    _is_overdue boolean;
BEGIN
    -- A job sees its own writes, and would never end if it followed itself.
    IF _holder = _request->>'sender_job' THEN
        RETURN true;
    END IF;

    -- Overlapping transactions would hold a job for ever. So late ones let it go, and rely on their commits.
    _is_overdue = EXISTS (SELECT FROM job_holds WHERE job_id = _holder AND queue = _queue AND since_ms < _now - 2000);
    IF _request ? 'is_committing' OR NOT _is_overdue THEN
        IF NOT share_key(_queue, _digest, _holder) THEN
            RETURN false;
        END IF;
    END IF;

    IF awaits_claim(_queue, _holder) THEN
        PERFORM check_at_commit(_request, _holder);
        RETURN true;
    END IF;

    IF NOT may_follow(_request, _holder) THEN
        PERFORM check_at_commit(_request || '{"joins_run": true}', _holder);
        RETURN true;
    END IF;

    IF pass_key(_queue, _digest, _holder, _id, _now) THEN
        INSERT INTO job_holds VALUES (_queue, _id, _now, _holder) ON CONFLICT DO NOTHING;
    END IF;
    RETURN false;
END $$;

-- Returns as take_ids_and_key, but also lets a request join or end the burst of a debounced job.
CREATE OR REPLACE FUNCTION apply_conditions(_request jsonb, _is_joined boolean) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    _conflict jsonb;
    _holder text;
BEGIN
    IF _request->'writes' ? 'deleted_notes' AND NOT _request->'writes' ? 'batches' AND _request ? 'unique' THEN
        RETURN end_burst(_request);
    END IF;

    LOOP
        _conflict = CASE WHEN _is_joined THEN take_ids_and_key(_request) ELSE try_ids_and_key(_request) END;
        EXIT WHEN _conflict IS NULL OR _conflict ? 'state';
        _holder = _conflict->>'job_id';

        IF NOT _request ? 'newest_call' THEN
            EXIT WHEN NOT _is_joined;
            EXIT WHEN merge_unique(_request, _holder);
        ELSIF join_burst(_request, _holder, _is_joined) THEN
            PERFORM check_at_commit(_request, _holder) WHERE _is_joined;
            EXIT;
        END IF;
    END LOOP;
    RETURN _conflict;
END $$;

-- Returns whether the job into which a request was merged can still serve it. It waits for no lock.
CREATE FUNCTION still_serves(_request jsonb, _holder text) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _queue text = _request->>'queue';
    _digest text = _request->'unique'->>0;
    _lock job_locks;
    _row tid;
BEGIN
    SELECT ctid INTO _row FROM job_locks WHERE queue = _queue AND digest = _digest AND job_id = _holder;
    IF NOT FOUND OR is_outdated('job_locks', _row) THEN
        RETURN false;
    END IF;

    SELECT * INTO _lock FROM job_locks WHERE queue = _queue AND digest = _digest AND job_id = _holder
    FOR KEY SHARE SKIP LOCKED;
    IF NOT FOUND THEN
        RETURN false;
    END IF;

    IF _request ? 'newest_call' THEN -- A burst cannot end while its lock is shared, but it can be cancelled.
        RETURN NOT EXISTS (SELECT FROM job_rows WHERE queue = _queue AND id = _holder AND is_cancelled);
    END IF;
    RETURN holds_key(_lock) AND (_request ? 'joins_run' OR awaits_claim(_queue, _holder));
END $$;

-- Enqueues again, as the transaction commits. A commit must neither fail nor wait long for another transaction that has
-- taken the key. So in that case the job is stored without the key, which is the request's first note.
CREATE FUNCTION enqueue_at_commit(_request jsonb, _holder text) RETURNS void
LANGUAGE plpgsql SET lock_timeout = 250 AS $$
BEGIN
    PERFORM store_request(_request || '{"is_committing": true}', true);
EXCEPTION WHEN lock_not_available OR serialization_failure OR deadlock_detected THEN
    PERFORM store_writes((_request->'writes') #- '{notes,0}', _request->>'group', true);
    INSERT INTO job_holds VALUES (_request->>'queue', _request->'unique'->>1, now_ms(), _holder) ON CONFLICT DO NOTHING;
END $$;

CREATE FUNCTION check_merge() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    _request jsonb;
BEGIN
    DELETE FROM job_merges WHERE ctid = NEW.ctid RETURNING request INTO _request;
    IF NOT FOUND THEN -- A newer request has replaced it.
        RETURN NULL;
    END IF;

    IF NOT still_serves(_request, NEW.job_id) THEN
        PERFORM enqueue_at_commit(_request, NEW.job_id);
    END IF;
    RETURN NULL;
END $$;

CREATE CONSTRAINT TRIGGER check_at_commit AFTER INSERT OR UPDATE ON job_merges
DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION check_merge();
ALTER TABLE job_merges ENABLE ALWAYS TRIGGER check_at_commit;

-- Enqueues on the caller's connection. A conflict is returned and not raised, so that the transaction can go on.
-- Only the client knows whether there is a transaction. Without one, a running job takes the enqueue, as on any system.
CREATE OR REPLACE FUNCTION enqueue_in_transaction(_request text) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN store_request('{"follows_running": false}' || _request::jsonb, true)::text;
END $$;

PERFORM configure_entry_points('check_merge', 'enqueue_in_transaction');
