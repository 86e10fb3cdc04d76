-- Claiming in a group with limits: sorting its messages into lanes, and serving those in turn. The group is locked.

-- Gives each delivery an entry in its lane, or moves the one that it has.
CREATE FUNCTION sort_into_lanes(_group groups, _waiting deliveries[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _lane bytea;
BEGIN
    IF cardinality(_waiting) = 0 THEN
        RETURN;
    END IF;

    FOR _lane IN
        WITH sorted AS (
            SELECT d.partition, d.message_offset, priority, task, coalesce(lane, unlimited_lane(_group.id)) AS lane,
                ARRAY[coalesce(stored_ms, 0), d.message_offset, d.partition] AS sort_key
            FROM unnest(_waiting) d
            LEFT JOIN message_of(_group.queue_id, d.partition, d.message_offset) ON true
            LEFT JOIN lane_of_message(_group.id, fields) ON true
        ), entries AS (
            INSERT INTO job_lane_entries AS known (group_id, partition, message_offset, priority, lane, sort_key)
            SELECT _group.id, partition, message_offset, priority, lane, sort_key FROM sorted
            ON CONFLICT (group_id, partition, message_offset) DO UPDATE SET lane = excluded.lane
            WHERE known.lane <> excluded.lane
        ), lanes AS (
            INSERT INTO job_lanes AS known (lane, priority, group_id, task, first_key)
            SELECT lane, priority, _group.id, task, min(sort_key) FROM sorted GROUP BY lane, priority, task
            ON CONFLICT (lane, priority) DO UPDATE SET first_key = excluded.first_key
            WHERE known.first_key > excluded.first_key
        ), rounds AS (
            INSERT INTO job_rounds SELECT DISTINCT _group.id, priority FROM sorted ON CONFLICT DO NOTHING
        )
        SELECT lane FROM sorted WHERE task IS NOT NULL GROUP BY lane ORDER BY min(sort_key)
    LOOP
        PERFORM schedule_lane(_lane);
    END LOOP;
END $$;

-- Sorts some of the entries again that were made under other limits. Returns whether there may be more.
CREATE FUNCTION review_lanes(_group groups, _state job_limited_groups, _step_size int) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    _entries job_lane_entries[] = ARRAY(
        SELECT e FROM job_lane_entries e
        WHERE group_id = _group.id AND (partition, message_offset) > (_state.review_partition, _state.review_offset)
        ORDER BY partition, message_offset LIMIT _step_size
    );
    _last job_lane_entries = _entries[_step_size];
BEGIN
    PERFORM sort_into_lanes(_group, ARRAY(
        SELECT (
            SELECT d FROM deliveries d
            WHERE group_id = _group.id AND partition = e.partition AND message_offset = e.message_offset
        ) FROM unnest(_entries) e
    ));
    PERFORM drop_empty_lanes(ARRAY(SELECT lane FROM unnest(_entries)));

    UPDATE job_limited_groups SET review_partition = _last.partition, review_offset = _last.message_offset
    WHERE group_id = _group.id;
    RETURN cardinality(_entries) = _step_size;
END $$;

-- Sorts some of the messages that are new or due again. Returns whether there may be more.
CREATE FUNCTION fill_lanes(_group groups, _grace_ms bigint, _step_size int) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _now bigint = now_ms();
    _due deliveries[] = '{}';
    _new deliveries[] = '{}';
    _cursor progress;
BEGIN
    FOR _cursor IN SELECT * FROM due_cursors(_group.id, _now) ORDER BY priority DESC, served_ms LOOP
        _due = _due || lease_due(_cursor, _step_size - cardinality(_due), NULL, NULL, _grace_ms);
        _new = _new || lease_new(_cursor, _step_size - cardinality(_new), NULL, NULL);
    END LOOP;

    PERFORM free_places(_group, partition, message_offset, message_offset) FROM unnest(_due); -- of lost workers
    PERFORM sort_into_lanes(_group, _due || _new);
    RETURN _step_size IN (cardinality(_due), cardinality(_new));
END $$;

-- Leases the first jobs of a lane, whatever its limit.
CREATE FUNCTION lease_entries(_lane job_lanes, _count int, _token bigint, _visible_ms bigint) RETURNS deliveries[]
LANGUAGE plpgsql AS $$
DECLARE
    _leased deliveries[] = '{}';
    _delivery deliveries;
    _entry job_lane_entries;
    _next record;
BEGIN
    FOR _next IN SELECT * FROM first_entries(_lane, _count + 1) LOOP
        IF cardinality(_leased) = _count THEN
            UPDATE job_lanes SET first_key = _next.sort_key WHERE lane = _lane.lane AND priority = _lane.priority;
            RETURN _leased;
        END IF;

        DELETE FROM job_lane_entries WHERE ctid = _next.row_id RETURNING * INTO _entry;
        UPDATE deliveries SET visible_ms = _visible_ms, token = _token, attempt = attempt + 1
        WHERE group_id = _entry.group_id AND partition = _entry.partition AND message_offset = _entry.message_offset
        RETURNING * INTO _delivery;
        _leased = _leased || _delivery;
    END LOOP;

    DELETE FROM job_lanes WHERE lane = _lane.lane AND priority = _lane.priority;
    RETURN _leased;
END $$;

-- Leases jobs of one priority. The open lanes take turns, and the jobs without a limit get every other one.
CREATE FUNCTION serve_round(_round job_rounds, _limit int, _token bigint, _visible_ms bigint, _only_unlimited boolean)
RETURNS deliveries[] LANGUAGE plpgsql AS $$
DECLARE
    _leased deliveries[] = '{}';
    _open job_lanes;
    _unlimited job_lanes;
BEGIN
    WHILE cardinality(_leased) < _limit LOOP
        SELECT * INTO _open FROM next_lane(_round) WHERE turn[1] <= now_ms() AND NOT _only_unlimited;
        SELECT * INTO _unlimited FROM job_lanes
        WHERE lane = unlimited_lane(_round.group_id) AND priority = _round.priority;
        EXIT WHEN _open IS NULL AND _unlimited IS NULL;

        IF _open IS NULL THEN
            _leased = _leased || lease_entries(_unlimited, _limit - cardinality(_leased), _token, _visible_ms);
            _round.is_unlimited_next = false;
        ELSIF _round.is_unlimited_next AND _unlimited.lane IS NOT NULL THEN
            _leased = _leased || lease_entries(_unlimited, 1, _token, _visible_ms);
            _round.is_unlimited_next = false;
        ELSE
            _leased = _leased || lease_entries(_open, 1, _token, _visible_ms);
            PERFORM take_place(_open, _leased[cardinality(_leased)]);
            PERFORM schedule_lane(_open.lane, _open.priority);
            _round.first_turn = _open.turn;
            _round.is_unlimited_next = true;
        END IF;
    END LOOP;

    IF cardinality(_leased) > 0 THEN
        UPDATE job_rounds SET is_unlimited_next = _round.is_unlimited_next, served_ms = now_ms(),
            first_turn = CASE WHEN _round.first_turn[1] <= now_ms() THEN _round.first_turn ELSE '{0}' END
        WHERE group_id = _round.group_id AND priority = _round.priority;
    END IF;
    RETURN _leased;
END $$;

-- Does for a group with limits what lease_from_partitions does for others.
CREATE FUNCTION lease_from_lanes(
    _group groups, _limit int, _token bigint, _visible_ms bigint, _grace_ms bigint, _number bigint
) RETURNS deliveries[] LANGUAGE plpgsql AS $$
DECLARE
    _step_size CONSTANT int = 2000;
    _most_steps_held CONSTANT int = 500;
    _state job_limited_groups;
    _steps_behind int = 0;
    _is_held boolean;
    _round job_rounds;
    _leased deliveries[] = '{}';
BEGIN
    SELECT * INTO _state FROM job_limited_groups WHERE group_id = _group.id;
    IF _state.review_partition IS NOT NULL AND review_lanes(_group, _state, _step_size) THEN
        RETURN _leased;
    END IF;

    -- Lanes wait until the keys at the end of a backlog have theirs too, unless senders keep outrunning the claims.
    IF fill_lanes(_group, _grace_ms, _step_size) THEN
        _steps_behind = _state.steps_behind + 1;
    END IF;
    IF _steps_behind <> _state.steps_behind THEN
        UPDATE job_limited_groups SET steps_behind = _steps_behind WHERE group_id = _group.id;
    END IF;
    _is_held = _steps_behind BETWEEN 1 AND _most_steps_held;

    PERFORM reopen_lanes(_group.id);
    FOR _round IN
        SELECT * FROM job_rounds WHERE group_id = _group.id ORDER BY rank_of(priority, _number), served_ms
    LOOP
        _leased = _leased || serve_round(_round, _limit - cardinality(_leased), _token, _visible_ms, _is_held);
    END LOOP;

    UPDATE cursors SET due_ms = _visible_ms WHERE group_id = _group.id AND (due_ms IS NULL OR due_ms > _visible_ms)
    AND partition = ANY (ARRAY(SELECT partition FROM unnest(_leased)));

    IF NOT EXISTS (SELECT FROM job_limits WHERE group_id = _group.id) AND lanes_due(_group.id) IS NULL THEN
        PERFORM forget_limits(_group.id);
    END IF;
    RETURN _leased;
END $$;

-- Plain consumers and workers of 0.4.0 are served from the lanes too. They would never get the jobs that wait there.
ALTER FUNCTION lease RENAME TO lease_messages;
ALTER FUNCTION lease_messages RESET ALL;
CREATE FUNCTION lease(
    _name text, _group_name text, _left int, _lease_ms bigint, _token bigint, _in_turn boolean,
    OUT leased jsonb, OUT wait_ms bigint
) LANGUAGE plpgsql SET lock_timeout = 1000 AS $$
DECLARE
    _number bigint = CASE WHEN _in_turn THEN 20 ELSE 0 END;
    _group groups;
BEGIN
    IF NOT has_lanes((SELECT id FROM groups WHERE queue = _name AND name = _group_name)) THEN
        SELECT * INTO leased, wait_ms FROM lease_messages(_name, _group_name, _left, _lease_ms, _token, _in_turn);
        RETURN;
    END IF;

    PERFORM admit(_name);
    _group = lock_group(_name, _group_name);
    SELECT jsonb_agg(jsonb_build_array(partition, message_offset, attempt)) INTO leased
    FROM unnest(lease_jobs(_group, _left, _token, now_ms() + _lease_ms, 0, _number));

    IF leased IS NULL THEN
        wait_ms = ready_in(_name, _group_name);
    END IF;
END $$;

PERFORM configure_entry_points('lease');
