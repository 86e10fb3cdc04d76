-- For how long a group's jobs have been ready. Each part reads the first entries of an index.

CREATE FUNCTION stored_from(_queue_id bigint, _partition int, _offset bigint) RETURNS bigint LANGUAGE sql STABLE AS $$
    SELECT stored_ms FROM messages WHERE queue_id = _queue_id AND partition = _partition AND message_offset >= _offset
    ORDER BY message_offset LIMIT 1
$$;

-- Returns since when the first new job, retry or job of a lost worker is due. One that was given back is due at 0.
CREATE FUNCTION partitions_ready_since(_group_id bigint, _now bigint) RETURNS bigint LANGUAGE sql STABLE AS $$
    SELECT min(least(stored_from(c.queue_id, c.partition, c.next_offset), (
        SELECT coalesce(nullif(visible_ms, 0), stored_from(c.queue_id, c.partition, message_offset)) FROM deliveries d
        WHERE d.group_id = _group_id AND d.partition = c.partition AND visible_ms BETWEEN c.due_ms AND _now
        ORDER BY visible_ms, message_offset LIMIT 1
    )))
    FROM due_cursors(_group_id, _now) c
$$;

-- Returns since when a job in a lane could start. A lane that has got a free place has no turn until the next claim.
CREATE FUNCTION lanes_ready_since(_group_id bigint, _now bigint) RETURNS bigint LANGUAGE sql STABLE AS $$
    SELECT least(
        (SELECT min(turn[1]) FROM job_rounds r, next_lane(r) WHERE r.group_id = _group_id AND turn[1] <= _now),
        (SELECT min(sort_key[1]) FROM job_lanes l, first_entries(l, 1) WHERE lane = unlimited_lane(_group_id)),
        (
            SELECT min(sort_key[1])
            FROM (SELECT lane FROM job_freed_places WHERE group_id = _group_id ORDER BY number LIMIT 32) freed
            JOIN job_lanes l USING (lane)
            JOIN job_limits declared ON declared.group_id = _group_id AND declared.task = l.task, first_entries(l, 1)
            WHERE turn IS NULL AND next_start(lane, declared, _now) IS NULL
        )
    )
$$;

-- See JobTable.ready_age_ms.
CREATE FUNCTION ready_age(_name text, _group_name text) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    _group groups;
    _now bigint;
    _since_ms bigint;
BEGIN
    PERFORM admit(_name);
    _now = now_ms();

    SELECT * INTO _group FROM groups WHERE queue = _name AND name = _group_name;
    IF NOT FOUND THEN
        SELECT min(stored_from(id, partition, first_offset)) INTO _since_ms
        FROM queues JOIN partitions ON queue_id = id WHERE name = _name;
    ELSIF NOT _group.paused THEN
        _since_ms = least(partitions_ready_since(_group.id, _now), lanes_ready_since(_group.id, _now));
    END IF;

    IF _since_ms IS NULL THEN
        RETURN 0;
    END IF;

    -- Under a rate limit, no job was ready before the group's turn.
    RETURN greatest(_now - greatest(_since_ms, _group.last_turn_ms + 1000 / _group.rate_limit), 0);
END $$;

PERFORM configure_entry_points('ready_age');
