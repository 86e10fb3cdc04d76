-- A worker's calls: claiming jobs, and storing heartbeats and outcomes.

-- Returns whether a lease whose first part is over may be ended. If not, its last part begins now.
CREATE FUNCTION is_past_grace(_delivery deliveries, _grace_ms bigint) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _visible_ms bigint = now_ms() + _grace_ms;
BEGIN
    DELETE FROM job_graces WHERE group_id = _delivery.group_id AND partition = _delivery.partition
    AND message_offset = _delivery.message_offset AND visible_ms = _delivery.visible_ms;
    IF FOUND THEN
        RETURN true;
    END IF;

    INSERT INTO job_graces VALUES (_delivery.group_id, _delivery.partition, _delivery.message_offset, _visible_ms)
    ON CONFLICT DO NOTHING;
    UPDATE deliveries SET visible_ms = _visible_ms
    WHERE group_id = _delivery.group_id AND partition = _delivery.partition AND message_offset = _delivery.message_offset;
    RETURN false;
END $$;

-- Leases the messages of a partition that are due again: retries, released ones, and those of lost workers.
CREATE FUNCTION lease_due(_cursor progress, _limit int, _token bigint, _visible_ms bigint, _grace_ms bigint)
RETURNS deliveries[] LANGUAGE plpgsql AS $$
DECLARE
    _now bigint = now_ms();
    _leased deliveries[] = '{}';
    _delivery deliveries;
BEGIN
    IF _limit = 0 OR (_cursor.due_ms <= _now) IS NOT true THEN
        RETURN _leased;
    END IF;

    FOR _delivery IN
        SELECT * FROM deliveries WHERE group_id = _cursor.group_id AND partition = _cursor.partition
        AND visible_ms BETWEEN _cursor.due_ms AND _now ORDER BY visible_ms, message_offset LIMIT _limit FOR UPDATE SKIP LOCKED
    LOOP
        IF _delivery.token IS NOT NULL THEN
            CONTINUE WHEN NOT is_past_grace(_delivery, _grace_ms);
        END IF;

        UPDATE deliveries SET visible_ms = _visible_ms, token = _token, attempt = attempt + 1
        WHERE group_id = _cursor.group_id AND partition = _cursor.partition AND message_offset = _delivery.message_offset
        RETURNING * INTO _delivery;
        _leased = _leased || _delivery;
    END LOOP;

    UPDATE cursors SET served_ms = _now, due_ms = (
        SELECT visible_ms FROM deliveries WHERE group_id = _cursor.group_id AND partition = _cursor.partition
        AND visible_ms >= _cursor.due_ms ORDER BY visible_ms LIMIT 1
    ) WHERE group_id = _cursor.group_id AND partition = _cursor.partition;
    RETURN _leased;
END $$;

-- Leases the next messages of a partition that its group has not had yet.
CREATE FUNCTION lease_new(_cursor progress, _limit int, _token bigint, _visible_ms bigint) RETURNS deliveries[]
LANGUAGE plpgsql AS $$
DECLARE
    _leased deliveries[] = '{}';
BEGIN
    IF _limit = 0 OR _cursor.next_offset >= _cursor.end_offset THEN
        RETURN _leased;
    END IF;

    WITH leased AS (
        INSERT INTO deliveries (group_id, message_offset, visible_ms, token, partition, priority, attempt, size)
        SELECT _cursor.group_id, message_offset, _visible_ms, _token, partition, _cursor.priority, 1, length(body)
        FROM messages WHERE queue_id = _cursor.queue_id AND partition = _cursor.partition
        AND message_offset >= _cursor.next_offset ORDER BY message_offset LIMIT _limit
        RETURNING deliveries AS delivery, message_offset
    )
    UPDATE cursors SET
        next_offset = coalesce((SELECT max(message_offset) + 1 FROM leased), _cursor.end_offset),
        due_ms = least(due_ms, _visible_ms), served_ms = now_ms()
    WHERE group_id = _cursor.group_id AND partition = _cursor.partition
    RETURNING ARRAY(SELECT delivery FROM leased) INTO _leased;
    RETURN _leased;
END $$;

-- Leases the messages of a locked group within its rate limit. _number counts a worker's claims: retries go first in
-- every other one, and in one of 21 the partition that has waited longest does, so that no priority starves.
CREATE FUNCTION lease_jobs(_group groups, _limit int, _token bigint, _visible_ms bigint, _grace_ms bigint, _number bigint)
RETURNS deliveries[] LANGUAGE plpgsql AS $$
DECLARE
    _now bigint = now_ms();
    _interval float8 = 1000 / _group.rate_limit;
    _turn float8 = _group.last_turn_ms + _interval;
    _leased deliveries[] = '{}';
    _cursor progress;
BEGIN
    IF _group.paused OR _now < _turn THEN
        RETURN _leased;
    ELSIF _now - _turn > 100 THEN -- The burst is a tenth of a second's worth.
        _turn = _now - floor(100 / _interval) * _interval;
    END IF;
    _limit = least(_limit, floor((_now - _turn) / _interval) + 1);

    FOR _cursor IN
        SELECT group_id, queue_id, partition, priority, end_offset, due_ms, served_ms, next_offset, NULL::bigint
        FROM progress WHERE group_id = _group.id AND (due_ms <= _now OR next_offset < end_offset)
        ORDER BY CASE WHEN _number % 21 < 20 THEN -priority END, served_ms, partition
    LOOP
        IF _number % 2 = 0 OR _cursor.due_ms = 0 THEN -- A job that was given back is due at 0, and keeps its place.
            _leased = _leased || lease_due(_cursor, _limit - cardinality(_leased), _token, _visible_ms, _grace_ms);
            _leased = _leased || lease_new(_cursor, _limit - cardinality(_leased), _token, _visible_ms);
        ELSE
            _leased = _leased || lease_new(_cursor, _limit - cardinality(_leased), _token, _visible_ms);
            _leased = _leased || lease_due(_cursor, _limit - cardinality(_leased), _token, _visible_ms, _grace_ms);
        END IF;
    END LOOP;

    IF _turn IS NOT NULL AND cardinality(_leased) > 0 THEN
        UPDATE groups SET last_turn_ms = _turn + (cardinality(_leased) - 1) * _interval WHERE id = _group.id;
    END IF;
    RETURN _leased;
END $$;

-- Opens an attempt at a claimed job, unless it is cancelled. Returns whether it is.
CREATE FUNCTION start_job(_queue text, _job job_identity, _call bytea, _attempt int, _worker text, _lease_ms bigint)
RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _now bigint = now_ms();
BEGIN
    FOR _try IN 1 .. 2 LOOP
        UPDATE job_rows SET
            state = 'running', since_ms = _now, leased_until_ms = _now + _lease_ms, expires_ms = NULL,
            redrives = _job.redrives, attempt = _attempt, message_id = _job.message_id,
            attempts = with_attempt(attempts, _attempt, _worker, _now), has_open_attempt = true,
            encoding = NULL, value = NULL, error = NULL, letter_queue_id = NULL
        WHERE queue = _queue AND id = _job.id AND state <> 'done' AND NOT is_cancelled;
        IF FOUND THEN
            RETURN false;
        END IF;

        PERFORM apply_call(_queue, _job, _call, NULL, _now); -- It has no row if its group was moved back to it.
    END LOOP;

    RETURN (SELECT is_cancelled FROM job_rows WHERE queue = _queue AND id = _job.id);
END $$;

-- Returns a record of a delivery in the form that store_record takes.
CREATE FUNCTION record_of(_queue text, _job job_identity, _delivery deliveries, _report jsonb, _body bytea) RETURNS jsonb
LANGUAGE sql STABLE AS $$
    SELECT jsonb_build_object('queue', _queue, 'id', _job.id, 'body', encode(_body, 'base64'), 'report', (
        _report || jsonb_build_object(
            'task', _job.task, 'redrives', _job.redrives, 'enqueued_ms', _job.enqueued_ms,
            'attempt', _delivery.attempt, 'partition', _delivery.partition, 'offset', _delivery.message_offset
        )
    )::text)
$$;

-- See JobSource.claim. After fewer than _limit jobs, a last row has only wait_ms, as `ready_in` returns it.
-- Beyond 64 kB the messages are left to `read_leased`: a client that is slow to take them would keep the group locked.
CREATE FUNCTION claim_jobs(
    _name text, _group_name text, _limit int, _token bigint, _lease_ms bigint, _grace_ms bigint, _number bigint, _worker text
) RETURNS TABLE (
    message_offset bigint, stored_ms bigint, key bytea, fields json, body bytea, partition int, attempt int,
    is_cancelled boolean, wait_ms bigint
) LANGUAGE plpgsql AS $$
#variable_conflict use_column
DECLARE
    _has_admitted boolean = admit(_name);
    _group groups = lock_group(_name, _group_name);
    _leased deliveries[] = lease_jobs(_group, _limit, _token, now_ms() + _lease_ms - _grace_ms, _grace_ms, _number);
    _route job_route = CASE WHEN cardinality(_leased) > 0 THEN route_of(_name, _group_name) END;
    _bytes_left bigint = 64 << 10;
    _delivery deliveries;
    _job job_identity;
BEGIN
    FOREACH _delivery IN ARRAY _leased LOOP
        SELECT _delivery.message_offset, _delivery.partition, _delivery.attempt, false, stored_ms, key, fields, body
        INTO message_offset, partition, attempt, is_cancelled, stored_ms, key, fields, body FROM messages
        WHERE queue_id = _group.queue_id AND partition = _delivery.partition AND message_offset = _delivery.message_offset;
        IF NOT FOUND THEN
            PERFORM finish(_group, _delivery.partition, _delivery.message_offset, _delivery.message_offset, _token);
            CONTINUE;
        END IF;

        _job = identify_job(fields);
        IF _job.id IS NOT NULL AND NOT _job.is_parked AND coalesce(_job.only_for, _group_name) = _group_name THEN
            is_cancelled = start_job(_name, _job, body, attempt, _worker, _lease_ms);
            IF _route.to_side_queues AND NOT is_cancelled THEN
                PERFORM store_record(record_of(_name, _job, _delivery,
                    jsonb_build_object('state', 'running', 'lasts', _lease_ms / 1000.0, 'worker', _worker), body
                ), _group_name, _route, false);
            END IF;
        END IF;

        _bytes_left = _bytes_left - _delivery.size - octet_length(fields::text);
        IF _bytes_left < 0 THEN
            SELECT NULL, NULL, NULL INTO key, fields, body;
        END IF;
        RETURN NEXT;
    END LOOP;

    IF cardinality(_leased) = 0 AND NOT _has_admitted THEN -- No client relies on this commit.
        SET LOCAL synchronous_commit = off;
    END IF;

    IF cardinality(_leased) < _limit THEN
        SELECT NULL, NULL, NULL, NULL, ready_in(_name, _group_name) INTO message_offset, key, fields, body, wait_ms;
        RETURN NEXT;
    END IF;
END $$;

-- Gives back, uncounted, the jobs of a claim whose answer has not reached its worker.
CREATE FUNCTION release_claim(_name text, _group_name text, _token bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _group groups = lock_group(_name, _group_name);
BEGIN
    PERFORM store_record(
        record_of(_name, job, d, '{"state": "waiting", "lasts": 0}', ''), _group_name, route_of(_name, _group_name), false
    ) FROM deliveries d JOIN messages m USING (partition, message_offset), identify_job(fields) job
    WHERE group_id = _group.id AND token = _token AND queue_id = _group.queue_id
    AND job.id IS NOT NULL AND coalesce(job.only_for, _group_name) = _group_name;

    PERFORM postpone(
        jsonb_build_array(jsonb_build_object('queue', _name, 'group', _group_name, 'token', _token)), 'release', 0
    );
END $$;

CREATE TYPE job_update AS (
    id text, action text, attempts int, delay_ms bigint, partition int, message_offset bigint, token bigint, writes jsonb
);

-- Renews, postpones or deletes the delivery of an update. Returns false if its lease has ended.
CREATE FUNCTION update_delivery(_group groups, _update job_update, _renewed_ms bigint) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    _visible_ms bigint;
BEGIN
    IF _update.action = 'acknowledge' THEN
        DELETE FROM deliveries WHERE group_id = _group.id AND partition = _update.partition
        AND message_offset = _update.message_offset AND token = _update.token;
        RETURN FOUND;
    END IF;

    _visible_ms = CASE
        WHEN _update.action = 'renew' THEN _renewed_ms
        WHEN _update.delay_ms > 0 THEN now_ms() + _update.delay_ms
        ELSE 0
    END;
    UPDATE deliveries SET attempt = _update.attempts, token = CASE _update.action WHEN 'renew' THEN token END,
        visible_ms = CASE _update.action WHEN 'renew' THEN greatest(visible_ms, _visible_ms) ELSE _visible_ms END
    WHERE group_id = _group.id AND partition = _update.partition
    AND message_offset = _update.message_offset AND token = _update.token;
    IF NOT FOUND THEN
        RETURN false;
    END IF;

    IF _update.action = 'redeliver' THEN
        PERFORM announce(_group, _update.partition, _visible_ms);
    END IF;
    RETURN true;
END $$;

-- See JobSource.update. Returns the status of each claim.
CREATE FUNCTION update_jobs(
    _name text, _group_name text, _updates jsonb, _locked_queues jsonb, _lease_ms bigint, _grace_ms bigint
) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    _route job_route = route_of(_name, _group_name);
    _statuses text[] = '{}';
    _group groups;
    _update job_update;
    _is_cancelled boolean;
BEGIN
    IF _locked_queues <> '[]' THEN
        PERFORM lock_queues(_locked_queues);
    END IF;

    -- Members of the same groups of steps end in any order, so their workers take turns.
    IF _updates @? '$[*].writes.notes[*].key ? (@ starts with "group:")' THEN
        PERFORM pg_advisory_xact_lock(hashtext('openmessaging groups'), hashtext(current_schema));
    END IF;

    IF _updates @> '[{"action": "redeliver"}]' THEN
        SELECT * INTO _group FROM groups WHERE queue = _name AND name = _group_name FOR NO KEY UPDATE;
    ELSE
        SELECT * INTO _group FROM groups WHERE queue = _name AND name = _group_name;
    END IF;

    FOR _update IN SELECT * FROM jsonb_populate_recordset(NULL::job_update, _updates) LOOP
        IF _update.token IS NOT NULL AND NOT update_delivery(_group, _update, now_ms() + _lease_ms - _grace_ms) THEN
            _statuses = _statuses || 'lost'::text;
            CONTINUE;
        END IF;

        IF _update.writes IS NOT NULL THEN
            PERFORM store_writes(_update.writes, _group_name, false, _name, _route);
        END IF;

        _is_cancelled = false;
        IF _update.action = 'renew' THEN
            UPDATE job_rows SET leased_until_ms = now_ms() + _lease_ms WHERE queue = _name AND id = _update.id
            RETURNING is_cancelled INTO _is_cancelled;
        END IF;
        _statuses = _statuses || CASE WHEN _is_cancelled THEN 'cancelled' ELSE 'held' END;
    END LOOP;
    RETURN to_jsonb(_statuses);
END $$;

PERFORM configure_entry_points('claim_jobs', 'release_claim', 'update_jobs');
