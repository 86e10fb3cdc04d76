-- Claiming jobs: leasing their messages, and opening their attempts.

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
    WHERE group_id = _delivery.group_id AND partition = _delivery.partition
    AND message_offset = _delivery.message_offset;
    RETURN false;
END $$;

-- Leases the messages of a partition that are due again: retries, released ones, and those of lost workers.
-- Without a token and a time, this and lease_new only set them aside, for their lanes.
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
        AND visible_ms BETWEEN _cursor.due_ms AND _now
        ORDER BY visible_ms, message_offset LIMIT _limit FOR UPDATE SKIP LOCKED
    LOOP
        IF _delivery.token IS NOT NULL THEN
            CONTINUE WHEN NOT is_past_grace(_delivery, _grace_ms);
        END IF;

        UPDATE deliveries SET visible_ms = _visible_ms, token = _token, attempt = attempt + num_nonnulls(_token)
        WHERE group_id = _cursor.group_id AND partition = _cursor.partition
        AND message_offset = _delivery.message_offset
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
        SELECT _cursor.group_id, message_offset, _visible_ms, _token, partition, _cursor.priority,
            num_nonnulls(_token), length(body)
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

-- Returns the partitions in which a group has work, without their committed offsets, which are costly.
CREATE FUNCTION due_cursors(_group_id bigint, _now bigint) RETURNS SETOF progress LANGUAGE sql STABLE AS $$
    SELECT group_id, queue_id, partition, priority, end_offset, due_ms, served_ms, next_offset, NULL::bigint
    FROM progress WHERE group_id = _group_id AND (due_ms <= _now OR next_offset < end_offset)
$$;

-- Orders priorities for the claim with this number. In one of 21 they are all equal, so that none starves.
CREATE FUNCTION rank_of(_priority int, _number bigint) RETURNS int LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN _number % 21 < 20 THEN -_priority END
$$;

-- Leases messages by priority, and then from the partition that has waited longest. Every other claim prefers retries.
CREATE FUNCTION lease_from_partitions(
    _group groups, _limit int, _token bigint, _visible_ms bigint, _grace_ms bigint, _number bigint
) RETURNS deliveries[] LANGUAGE plpgsql AS $$
DECLARE
    _now bigint = now_ms();
    _leased deliveries[] = '{}';
    _cursor progress;
BEGIN
    FOR _cursor IN
        SELECT * FROM due_cursors(_group.id, _now) ORDER BY rank_of(priority, _number), served_ms, partition
    LOOP
        IF _number % 2 = 0 OR _cursor.due_ms = 0 THEN -- A job that was given back is due at 0, and keeps its place.
            _leased = _leased || lease_due(_cursor, _limit - cardinality(_leased), _token, _visible_ms, _grace_ms);
            _leased = _leased || lease_new(_cursor, _limit - cardinality(_leased), _token, _visible_ms);
        ELSE
            _leased = _leased || lease_new(_cursor, _limit - cardinality(_leased), _token, _visible_ms);
            _leased = _leased || lease_due(_cursor, _limit - cardinality(_leased), _token, _visible_ms, _grace_ms);
        END IF;
    END LOOP;
    RETURN _leased;
END $$;

-- Leases the messages of a locked group within its rate limit. _number counts a worker's claims.
CREATE FUNCTION lease_jobs(
    _group groups, _limit int, _token bigint, _visible_ms bigint, _grace_ms bigint, _number bigint
) RETURNS deliveries[] LANGUAGE plpgsql AS $$
DECLARE
    _now bigint = now_ms();
    _interval float8 = 1000 / _group.rate_limit;
    _turn float8 = _group.last_turn_ms + _interval;
    _leased deliveries[] = '{}';
BEGIN
    IF _group.paused OR _now < _turn THEN
        RETURN _leased;
    ELSIF _now - _turn > 100 THEN -- The burst is a tenth of a second's worth.
        _turn = _now - floor(100 / _interval) * _interval;
    END IF;
    _limit = least(_limit, floor((_now - _turn) / _interval) + 1);

    IF has_lanes(_group.id) THEN
        _leased = lease_from_lanes(_group, _limit, _token, _visible_ms, _grace_ms, _number);
    ELSE
        _leased = lease_from_partitions(_group, _limit, _token, _visible_ms, _grace_ms, _number);
    END IF;

    IF _turn IS NOT NULL AND cardinality(_leased) > 0 THEN
        UPDATE groups SET last_turn_ms = _turn + (cardinality(_leased) - 1) * _interval WHERE id = _group.id;
    END IF;
    RETURN _leased;
END $$;

CREATE FUNCTION message_of(_queue_id bigint, _partition int, _offset bigint) RETURNS SETOF messages
LANGUAGE sql STABLE AS $$
    SELECT * FROM messages WHERE queue_id = _queue_id AND partition = _partition AND message_offset = _offset LIMIT 1
$$;

-- Returns the job of a delivery if claiming it starts an attempt.
CREATE FUNCTION job_to_start(_fields json, _group_name text) RETURNS SETOF job_identity LANGUAGE sql STABLE AS $$
    SELECT * FROM identify_job(_fields) WHERE NOT is_parked AND coalesce(only_for, _group_name) = _group_name
$$;

-- Opens an attempt at each claimed job that is not cancelled or done, and returns their number.
-- A job has no row if its group was moved back to it.
CREATE FUNCTION start_jobs(_group groups, _leased deliveries[], _worker text, _lease_ms bigint, OUT started int)
LANGUAGE plpgsql AS $$
DECLARE
    _now bigint = now_ms();
BEGIN
    INSERT INTO job_rows AS known (
        queue, id, task, enqueued_ms, message_id, redrives, call,
        state, since_ms, leased_until_ms, attempt, attempts, has_open_attempt
    ) SELECT DISTINCT ON (job.id COLLATE "C")
        _group.queue, job.id, task, enqueued_ms, message_id, redrives, body,
        'running', _now, _now + _lease_ms, attempt, with_attempt('[]', attempt, _worker, _now), true
    FROM unnest(_leased) d, message_of(_group.queue_id, d.partition, d.message_offset),
        job_to_start(fields, _group.name) job
    ON CONFLICT (queue, id) DO UPDATE SET
        state = 'running', since_ms = _now, leased_until_ms = excluded.leased_until_ms, expires_ms = NULL,
        redrives = excluded.redrives, attempt = excluded.attempt, message_id = excluded.message_id,
        attempts = with_attempt(known.attempts, excluded.attempt, _worker, _now), has_open_attempt = true,
        encoding = NULL, value = NULL, error = NULL, letter_queue_id = NULL
    WHERE known.state <> 'done' AND NOT known.is_cancelled;
    GET DIAGNOSTICS started = ROW_COUNT;
END $$;

CREATE FUNCTION is_job_cancelled(_queue text, _fields json) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _id text = (SELECT id FROM identify_job(_fields));
BEGIN
    RETURN (SELECT is_cancelled FROM job_rows WHERE queue = _queue AND id = _id) IS true;
END $$;

-- Stores a record for the job of each delivery. _report has what they share.
CREATE FUNCTION record_deliveries(_group groups, _deliveries deliveries[], _report jsonb) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    _route job_route = route_of(_group.queue, _group.name);
BEGIN
    PERFORM store_record(jsonb_build_object(
        'queue', _group.queue,
        'id', job.id,
        'body', CASE WHEN _report ? 'worker' THEN encode(coalesce(
            (SELECT call FROM job_rows WHERE queue = _group.queue AND id = job.id AND call_number IS NOT NULL), body
        ), 'base64') ELSE '' END,
        'report', (_report || jsonb_build_object(
            'task', task, 'redrives', redrives, 'enqueued_ms', enqueued_ms,
            'attempt', attempt, 'partition', d.partition, 'offset', d.message_offset
        ))::text
    ), _group.name, _route, false)
    FROM unnest(_deliveries) d, message_of(_group.queue_id, d.partition, d.message_offset),
        job_to_start(fields, _group.name) job
    WHERE NOT is_job_cancelled(_group.queue, fields);
END $$;

-- See JobSource.claim. After fewer than _limit jobs, a last row has only wait_ms, as `ready_in` returns it.
-- Beyond 64 kB the messages are left to `read_leased`: a client that is slow to take them would keep the group locked.
-- _declared_for is the id of the group for which the worker has declared limits, if it has any.
CREATE FUNCTION claim_jobs(
    _name text, _group_name text, _limit int, _token bigint, _lease_ms bigint, _grace_ms bigint, _number bigint,
    _worker text, _declared_for bigint = NULL
) RETURNS TABLE (
    message_offset bigint, stored_ms bigint, key bytea, fields json, body bytea, partition int, attempt int,
    is_cancelled boolean, wait_ms bigint
) LANGUAGE plpgsql AS $$
#variable_conflict use_column
DECLARE
    _has_admitted boolean = admit(_name);
    _group groups = lock_group(_name, _group_name);
    _leased deliveries[] = lease_jobs(_group, _limit, _token, now_ms() + _lease_ms - _grace_ms, _grace_ms, _number);
    _started int;
BEGIN
    IF _declared_for <> _group.id THEN
        PERFORM refuse(1404, format('the group %s of %s was deleted', _group_name, _name), 'Declare its limits again');
    END IF;

    IF cardinality(_leased) > 0 THEN
        _started = start_jobs(_group, _leased, _worker, _lease_ms);
        IF (route_of(_name, _group_name)).to_side_queues THEN
            PERFORM record_deliveries(
                _group, _leased, jsonb_build_object('state', 'running', 'lasts', _lease_ms / 1000.0, 'worker', _worker)
            );
        END IF;

        RETURN QUERY SELECT
            message_offset, stored_ms, key, CASE WHEN fits THEN fields END, CASE WHEN fits THEN body END, partition,
            attempt, _started < cardinality(_leased) AND is_job_cancelled(_name, fields), NULL::bigint
        FROM (
            SELECT m.*, attempt, sum(size + pg_column_size(fields)) OVER (ROWS UNBOUNDED PRECEDING) <= 64 << 10 AS fits
            FROM unnest(_leased) d, message_of(_group.queue_id, d.partition, d.message_offset) m
        ) claimed;
    ELSIF NOT _has_admitted THEN -- No client relies on this commit.
        SET LOCAL synchronous_commit = off;
    END IF;

    IF cardinality(_leased) < _limit THEN
        wait_ms = ready_in(_name, _group_name);
        RETURN NEXT;
    END IF;
END $$;

-- Gives back, uncounted, the jobs of a claim whose answer has not reached its worker.
CREATE FUNCTION release_claim(_name text, _group_name text, _token bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _group groups = lock_group(_name, _group_name);
    _leased deliveries[] = ARRAY(SELECT d FROM deliveries d WHERE group_id = _group.id AND token = _token);
BEGIN
    PERFORM record_deliveries(_group, _leased, '{"state": "waiting", "lasts": 0}');
    PERFORM refund_start(_group, partition, message_offset, token) FROM unnest(_leased);
    PERFORM postpone(
        jsonb_build_array(jsonb_build_object('queue', _name, 'group', _group_name, 'token', _token)), 'release', 0
    );
END $$;

PERFORM configure_entry_points('claim_jobs', 'release_claim');
