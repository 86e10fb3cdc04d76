-- Takes the places and starts of lanes, and keeps them in step with every way in which a lease ends.

-- Gives a new lease its place in a lane, and counts its start.
CREATE FUNCTION take_place(_lane job_lanes, _lease deliveries) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _period_ms bigint = (
        SELECT period_ms FROM job_limits WHERE group_id = _lane.group_id AND task = _lane.task AND starts > 0
    );
    _step_ms bigint = greatest(_period_ms / 32, 1);
    _now bigint = now_ms();
    _bucket_ms bigint = (_now / _step_ms + 1) * _step_ms + _period_ms;
BEGIN
    INSERT INTO job_places (group_id, partition, message_offset, token, bucket_ms, lane)
    VALUES (_lease.group_id, _lease.partition, _lease.message_offset, _lease.token, _bucket_ms, _lane.lane);

    IF _bucket_ms IS NOT NULL THEN
        INSERT INTO job_starts AS known VALUES (_lane.lane, _bucket_ms, _now + _period_ms, 1)
        ON CONFLICT (lane, bucket_ms) DO UPDATE
        SET count = known.count + 1, until_ms = greatest(known.until_ms, excluded.until_ms);
    END IF;
END $$;

-- Takes back the start of a lease that still has its place. The group is locked.
CREATE FUNCTION refund_start(_group groups, _partition int, _offset bigint, _token bigint) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    _place job_places;
BEGIN
    SELECT * INTO _place FROM job_places
    WHERE group_id = _group.id AND partition = _partition AND message_offset = _offset AND token = _token;

    UPDATE job_starts SET count = count - 1 WHERE lane = _place.lane AND bucket_ms = _place.bucket_ms;
    IF FOUND THEN
        DELETE FROM job_starts WHERE lane = _place.lane AND bucket_ms = _place.bucket_ms AND count = 0;
        PERFORM schedule_lane(_place.lane);
        PERFORM pg_notify(current_schema, _group.queue) FROM job_lanes WHERE lane = _place.lane;
    END IF;
END $$;

-- Frees the places in a range of offsets whose leases have ended. It needs no lock on the group.
-- Ask has_lanes only after ending a lease: a first declaration may have given it a place until then.
CREATE FUNCTION free_places(_group groups, _partition int, _first bigint, _last bigint) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    _lane bytea;
BEGIN
    FOR _lane IN
        DELETE FROM job_places p
        WHERE group_id = _group.id AND partition = _partition AND message_offset BETWEEN _first AND _last
        AND token IS DISTINCT FROM (
            SELECT token FROM deliveries
            WHERE group_id = _group.id AND partition = _partition AND message_offset = p.message_offset
        ) RETURNING lane
    LOOP
        INSERT INTO job_freed_places (group_id, lane) VALUES (_group.id, _lane);
        IF waits_for_place(_lane) THEN
            PERFORM pg_notify(current_schema, _group.queue);
        END IF;
    END LOOP;
END $$;

-- Opens the lanes of a locked group in which places were freed.
CREATE FUNCTION reopen_lanes(_group_id bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _lane bytea;
BEGIN
    FOR _lane IN DELETE FROM job_freed_places WHERE group_id = _group_id RETURNING lane LOOP
        PERFORM schedule_lane(_lane);
    END LOOP;
END $$;

-- Deletes some of what lanes no longer need, and returns whether there may be more.
CREATE FUNCTION clean_lanes(_step_size int) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _now bigint = now_ms();
    _group_id bigint;
    _expired tid[] = ARRAY(
        SELECT ctid FROM job_starts WHERE bucket_ms > 0 AND bucket_ms <= _now
        ORDER BY bucket_ms LIMIT _step_size FOR UPDATE SKIP LOCKED
    );
BEGIN
    DELETE FROM job_starts WHERE ctid = ANY (_expired);

    FOR _group_id IN
        SELECT id FROM groups WHERE id = ANY (ARRAY(SELECT group_id FROM job_freed_places ORDER BY group_id))
        FOR NO KEY UPDATE SKIP LOCKED
    LOOP
        PERFORM reopen_lanes(_group_id);
    END LOOP;
    RETURN cardinality(_expired) = _step_size;
END $$;

-- The functions of version 1 that end leases get new names, and these add the upkeep of lanes to them.

ALTER FUNCTION finish RENAME TO finish_deliveries;
CREATE FUNCTION finish(_group groups, _partition int, _first bigint, _last bigint, _token bigint) RETURNS int
LANGUAGE plpgsql AS $$
DECLARE
    _count int = finish_deliveries(_group, _partition, _first, _last, _token);
    _lanes bytea[];
BEGIN
    IF NOT has_lanes(_group.id) THEN
        RETURN _count;
    END IF;

    IF _token IS NULL THEN -- A purge, a seek or retention, which has locked the group.
        WITH removed AS (
            DELETE FROM job_lane_entries
            WHERE group_id = _group.id AND partition = _partition AND message_offset BETWEEN _first AND _last
            RETURNING lane
        )
        SELECT array_agg(DISTINCT lane) INTO _lanes FROM removed;
        PERFORM drop_empty_lanes(_lanes);
    END IF;

    PERFORM free_places(_group, _partition, _first, _last);
    RETURN _count;
END $$;

ALTER FUNCTION postpone RENAME TO postpone_deliveries;
ALTER FUNCTION postpone_deliveries RESET ALL;
CREATE FUNCTION postpone(_runs jsonb, _action text, _delay_ms bigint) RETURNS void
LANGUAGE plpgsql SET lock_timeout = 1000 AS $$
DECLARE
    _group groups;
BEGIN
    PERFORM postpone_deliveries(_runs, _action, _delay_ms);

    SELECT * INTO _group FROM groups WHERE queue = _runs->0->>'queue' AND name = _runs->0->>'group';
    IF _action <> 'extend' AND has_lanes(_group.id) THEN
        PERFORM free_places(_group, partition, 0, next_offset) FROM cursors WHERE group_id = _group.id;
    END IF;
END $$;

PERFORM configure_entry_points('postpone');
