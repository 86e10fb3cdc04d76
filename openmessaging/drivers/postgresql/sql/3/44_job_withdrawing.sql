-- Ends jobs whose messages no worker has. The lock on the group keeps claims out meanwhile.

CREATE TYPE job_withdrawal AS (id text, state text, error text, keep_ms bigint, writes jsonb);

-- Returns the jobs whose messages are leased. Their rows do not always tell: a claim leaves a cancelled one as it is.
CREATE FUNCTION leased_jobs(_group groups) RETURNS text[] LANGUAGE plpgsql AS $$
BEGIN
    RETURN ARRAY(
        SELECT job.id FROM (
            SELECT partition, message_offset FROM deliveries
            WHERE group_id = _group.id AND visible_ms IS NOT NULL AND token IS NOT NULL ORDER BY partition, visible_ms
        ) d, message_of(_group.queue_id, d.partition, d.message_offset), identify_job(fields) job
    );
END $$;

-- Acknowledges the messages of those jobs whose workers have stopped renewing them, and returns their ids.
-- After an outage, a lease looks lapsed although its job runs on. So only a cancellation may end such a job.
CREATE FUNCTION end_lapsed_leases(_group groups, _ids text[]) RETURNS text[] LANGUAGE plpgsql AS $$
DECLARE
    _now bigint = now_ms();
    _ended text[] = '{}';
    _lease record;
BEGIN
    FOR _lease IN
        SELECT d.partition, d.message_offset, job.id FROM (
            SELECT partition, message_offset FROM deliveries
            WHERE group_id = _group.id AND visible_ms <= _now AND token IS NOT NULL
            ORDER BY partition, visible_ms FOR UPDATE SKIP LOCKED
        ) d, message_of(_group.queue_id, d.partition, d.message_offset), identify_job(fields) job
        WHERE job.id = ANY (_ids)
    LOOP
        PERFORM FROM job_rows WHERE queue = _group.queue COLLATE "C" AND id = _lease.id COLLATE "C"
        AND state = 'running' AND leased_until_ms <= _now FOR NO KEY UPDATE;
        CONTINUE WHEN NOT FOUND;

        PERFORM finish(_group, _lease.partition, _lease.message_offset, _lease.message_offset, NULL);
        _ended = _ended || _lease.id;
    END LOOP;
    RETURN _ended;
END $$;

-- Returns the WithdrawalStatus that a job's row calls for, if its message is not leased.
CREATE FUNCTION withdrawal_status(_job job_rows) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN _job.id IS NULL OR _job.state IN ('done', 'failed', 'unknown') THEN 'over'
        WHEN _job.state = 'cancelled' AND _job.expires_ms IS NOT NULL THEN 'over'
        WHEN _job.state = 'running' THEN 'deliverable'
        WHEN _job.message_id IS NOT NULL THEN 'withdrawn'
        WHEN _job.attempt = 0 THEN 'pending'
        ELSE 'deliverable'
    END
$$;

-- Keeps a job's message from its group. It is removed where that is possible, and otherwise gets a tombstone.
CREATE FUNCTION withdraw_message(_group groups, _job job_rows) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _wait job_waits;
BEGIN
    IF _job.attempt > 0 THEN
        DELETE FROM job_waits WHERE job_id = _job.id AND group_id = _group.id RETURNING * INTO _wait;
        IF FOUND AND finish(_group, _wait.partition, _wait.message_offset, _wait.message_offset, NULL) > 0 THEN
            RETURN;
        END IF;
    END IF;

    IF _job.due_ms IS NOT NULL THEN -- The concatenation keeps the planner from searching by the queue.
        DELETE FROM pending WHERE message_id = _job.message_id AND queue || '' = _job.queue AND NOT EXISTS (
            SELECT FROM groups WHERE queue = _job.queue COLLATE "default" AND id IS DISTINCT FROM _group.id
        );
        IF FOUND THEN
            RETURN;
        END IF;
    END IF;

    INSERT INTO job_tombstones VALUES (_job.queue, _job.message_id, _job.redrives) ON CONFLICT DO NOTHING;
END $$;

-- Ends the locked row of a withdrawn job. One that was cancelled stays so, even if it has expired too.
CREATE FUNCTION end_withdrawn(_job job_rows, _withdrawal job_withdrawal) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _now bigint = now_ms();
    _is_cancelled boolean = _job.is_cancelled OR _withdrawal.state = 'cancelled';
BEGIN
    UPDATE job_rows SET
        state = CASE WHEN _is_cancelled THEN 'cancelled' ELSE 'failed' END, is_cancelled = _is_cancelled,
        error = CASE WHEN NOT _is_cancelled THEN _withdrawal.error END,
        since_ms = _now, keep_ms = _withdrawal.keep_ms, expires_ms = _now + _withdrawal.keep_ms,
        leased_until_ms = NULL, checkpoint = NULL
    WHERE queue = _job.queue AND id = _job.id;

    IF EXISTS (SELECT FROM job_locks WHERE job_id = _job.id) THEN
        PERFORM free_key(_job.queue, _job.id);
    END IF;
    IF _job.is_awaited THEN
        PERFORM wake_waiters(_job.queue, _job.id);
    END IF;
END $$;

-- Returns the lane in which a job would wait.
CREATE FUNCTION lane_of_job(_group_id bigint, _job job_rows) RETURNS bytea LANGUAGE plpgsql AS $$
BEGIN
    RETURN coalesce((
        SELECT lane_of_key(l, CASE WHEN by_key THEN body_as_json(_job.call)->>'key' END) FROM job_limits l
        WHERE group_id = _group_id AND task = _job.task COLLATE "default"
    ), unlimited_lane(_group_id));
END $$;

-- Joins writes into one, so that the marks of many jobs share a statement.
CREATE FUNCTION merge_writes(_all jsonb) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT jsonb_build_object(
        'notes', jsonb_path_query_array(_all, '$[*].notes[*]'),
        'batches', jsonb_path_query_array(_all, '$[*].batches[*]'),
        'records', jsonb_path_query_array(_all, '$[*].records[*]'),
        'deleted_notes', jsonb_path_query_array(_all, '$[*].deleted_notes[*]')
    )
$$;

-- See JobTable.withdraw. Beside side queues it only cancels, because a worker of 0.4.0 would still take the message.
CREATE FUNCTION withdraw_jobs(_queue text, _group_name text, _withdrawals jsonb, _locked_queues jsonb)
RETURNS SETOF text LANGUAGE plpgsql AS $$
DECLARE
    _route job_route = route_of(_queue, _group_name);
    _group groups;
    _leased text[];
    _cancelled text[] = ARRAY(
        SELECT id FROM jsonb_to_recordset(_withdrawals) AS each (id text, state text) WHERE state = 'cancelled'
    );
    _lapsed text[] = '{}';
    _has_lanes boolean;
    _lanes bytea[] = '{}';
    _writes jsonb[] = '{}';
    _withdrawal job_withdrawal;
    _job job_rows;
    _status text;
BEGIN
    PERFORM lock_queues(_locked_queues || to_jsonb(_queue));
    IF _withdrawals @? '$[*].writes.notes[*].key ? (@ starts with "group:")' THEN
        PERFORM lock_groups_of_steps();
    END IF;
    SELECT * INTO _group FROM groups WHERE queue = _queue AND name = _group_name FOR NO KEY UPDATE;

    _leased = leased_jobs(_group);
    IF _leased && _cancelled AND NOT _route.to_side_queues THEN
        _lapsed = end_lapsed_leases(_group, _cancelled);
    END IF;
    _has_lanes = has_lanes(_group.id);

    FOR _withdrawal IN SELECT * FROM jsonb_populate_recordset(NULL::job_withdrawal, _withdrawals) LOOP
        SELECT * INTO _job FROM job_rows WHERE queue = _queue AND id = _withdrawal.id FOR NO KEY UPDATE;
        _status = withdrawal_status(_job);
        IF _job.state = 'running' AND _withdrawal.id = ANY (_lapsed) THEN
            _status = 'withdrawn';
        ELSIF _status = 'withdrawn' AND (_route.to_side_queues OR _withdrawal.id = ANY (_leased)) THEN
            _status = 'deliverable';
        END IF;
        RETURN NEXT _status;

        IF _status <> 'withdrawn' THEN
            PERFORM cancel_job(_queue, _withdrawal.id) WHERE _withdrawal.state = 'cancelled';
            CONTINUE;
        END IF;

        PERFORM withdraw_message(_group, _job) WHERE _job.state <> 'running';
        PERFORM end_withdrawn(_job, _withdrawal);
        _writes = array_append(_writes, _withdrawal.writes);
        IF _has_lanes THEN
            _lanes = _lanes || lane_of_job(_group.id, _job);
        END IF;
    END LOOP;

    PERFORM store_writes(merge_writes(to_jsonb(_writes)), _group_name, false, _queue, _route);

    -- Otherwise the next claims would have to pass over all of these messages.
    IF _group.id IS NULL THEN
        PERFORM advance_fronts(_queue);
    ELSIF has_tombstones(_queue, _group_name) THEN
        PERFORM advance_cursors(_group);
        PERFORM advance_lane(_group, lane) FROM (SELECT DISTINCT unnest(_lanes)) lanes (lane);
    END IF;
END $$;

PERFORM configure_entry_points('withdraw_jobs');
