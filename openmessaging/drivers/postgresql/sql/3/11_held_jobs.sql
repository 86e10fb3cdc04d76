-- Holds back unique jobs that must not start yet. A job is held while an open transaction has merged an enqueue into
-- it, or while an earlier job with the same key runs. A claim does not wait for such a job, but puts it back.

CREATE TABLE job_holds (
    queue text COLLATE "C",
    job_id text COLLATE "C",
    since_ms bigint,
    after_id text COLLATE "C", -- the job that has to end first, or null if an open transaction has used the key
    PRIMARY KEY (job_id, queue, since_ms)
);

CREATE FUNCTION is_unfinished(_queue text, _id text) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN EXISTS (
        SELECT FROM job_rows WHERE queue = _queue AND id = _id
        AND is_live(shown_state(state, leased_until_ms, is_cancelled, now_ms()))
    );
END $$;

-- Locks the key that a job's call names, until the claim commits. Returns false if a transaction shares it.
-- The key of a debounced job's burst is not named there: the worker itself waits for those who share that.
CREATE FUNCTION lock_for_start(_queue text, _id text, _call bytea) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _digest text;
BEGIN
    SELECT digest INTO _digest FROM job_locks WHERE job_id = _id AND queue || '' = _queue
    AND position(convert_to('unique:' || digest || '/' || _id, 'UTF8') IN _call) > 0;
    IF NOT FOUND THEN
        RETURN true;
    END IF;

    PERFORM FROM job_locks WHERE queue = _queue AND digest = _digest FOR UPDATE SKIP LOCKED;
    RETURN FOUND;
END $$;

-- Returns since when a job is held, or null if it may start now.
CREATE FUNCTION held_since(_queue text, _id text, _call bytea) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    _since_ms bigint;
    _follows boolean;
BEGIN
    SELECT min(since_ms), bool_or(is_unfinished(_queue, after_id)) INTO _since_ms, _follows
    FROM job_holds WHERE job_id = _id AND queue = _queue;

    IF is_unfinished(_queue, _id) AND (_follows OR NOT lock_for_start(_queue, _id, _call)) THEN
        IF _since_ms IS NULL THEN
            INSERT INTO job_holds VALUES (_queue, _id, now_ms()) ON CONFLICT DO NOTHING;
        END IF;
        RETURN coalesce(_since_ms, now_ms());
    END IF;

    IF _since_ms IS NOT NULL THEN
        DELETE FROM job_holds WHERE job_id = _id AND queue = _queue;
    END IF;
    RETURN NULL;
END $$;

-- Undoes a lease without counting an attempt, and hides its message until _visible_ms. The caller has locked the group.
CREATE FUNCTION put_back(_group groups, _lease deliveries, _visible_ms bigint) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    UPDATE deliveries SET token = NULL, attempt = attempt - 1, visible_ms = _visible_ms
    WHERE group_id = _group.id AND partition = _lease.partition AND message_offset = _lease.message_offset;
    PERFORM announce(_group, _lease.partition, _visible_ms);

    IF has_lanes(_group.id) THEN
        PERFORM refund_lane_start(_group, _lease.partition, _lease.message_offset, _lease.token);
        PERFORM free_places(_group, _lease.partition, _lease.message_offset, _lease.message_offset);
    END IF;
END $$;

-- Puts back the jobs that are held, each for a tenth of its wait so far, and returns the other leases.
CREATE FUNCTION without_held(_group groups, _leased deliveries[]) RETURNS deliveries[] LANGUAGE plpgsql AS $$
DECLARE
    _now bigint = now_ms();
    _job record;
    _since_ms bigint;
BEGIN
    FOR _job IN
        SELECT d AS lease, fields, body
        FROM unnest(_leased) d, message_of(_group.queue_id, d.partition, d.message_offset)
        WHERE position('"unique:' IN body) > 0
    LOOP
        _since_ms = (SELECT held_since(_group.queue, id, _job.body) FROM identify_job(_job.fields));
        CONTINUE WHEN _since_ms IS NULL;

        PERFORM put_back(_group, _job.lease, _now + least(greatest((_now - _since_ms) / 10, 250), 30000));
        _leased = array_remove(_leased, _job.lease);
    END LOOP;
    RETURN _leased;
END $$;

-- Leases messages whose jobs may start. If some are held or withdrawn, it leases others in their place. The number of
-- rounds is large enough that every priority gets its turn.
CREATE FUNCTION lease_startable(
    _group groups, _limit int, _token bigint, _visible_ms bigint, _grace_ms bigint, _number bigint
) RETURNS deliveries[] LANGUAGE plpgsql AS $$
DECLARE
    _startable deliveries[] = '{}';
    _leased deliveries[];
    _wanted int = _limit;
    _has_tombstones boolean = has_tombstones(_group.queue, _group.name);
    _is_exhausted boolean;
BEGIN
    FOR _round IN 0 .. 20 LOOP
        IF _has_tombstones THEN
            PERFORM advance_cursors(_group);
        END IF;

        IF has_lanes(_group.id) THEN
            _leased = lease_from_lanes(_group, _wanted, _token, _visible_ms, _grace_ms, _number + _round);
        ELSE
            _leased = lease_from_partitions(_group, _wanted, _token, _visible_ms, _grace_ms, _number + _round);
        END IF;
        EXIT WHEN cardinality(_leased) = 0;

        _is_exhausted = cardinality(_leased) < _wanted;
        IF _has_tombstones THEN -- A withdrawn job may have taken the last place in its lane.
            _leased = without_withdrawn(_group, _leased);
            _is_exhausted = false;
        END IF;

        _startable = _startable || without_held(_group, _leased);
        EXIT WHEN _is_exhausted OR cardinality(_startable) = _limit;
        _wanted = _limit - cardinality(_startable);
    END LOOP;
    RETURN _startable;
END $$;

-- Leases the messages of a locked group within its rate limit. _number counts a worker's claims.
CREATE OR REPLACE FUNCTION lease_jobs(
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

    _leased = lease_startable(_group, _limit, _token, _visible_ms, _grace_ms, _number);

    IF _turn IS NOT NULL AND cardinality(_leased) > 0 THEN
        UPDATE groups SET last_turn_ms = _turn + (cardinality(_leased) - 1) * _interval WHERE id = _group.id;
        INSERT INTO job_last_claims VALUES (_group.id, _token) ON CONFLICT (group_id) DO UPDATE SET token = _token;
    END IF;
    RETURN _leased;
END $$;
