-- The figures of consumer groups.

-- Returns a GroupInfo for each group of a queue, or for the one named.
-- A job that was postponed has used up no attempt. It still counts as retrying, since no worker can claim it yet.
CREATE OR REPLACE FUNCTION describe_groups(_name text, _group_name text) RETURNS SETOF jsonb LANGUAGE plpgsql AS $$
DECLARE
    _now bigint = now_ms();
BEGIN
    PERFORM admit(_name);
    RETURN QUERY SELECT jsonb_build_object(
        'name', g.name, 'queue', _name, 'config', g.config, 'paused', paused, 'rate_limit', rate_limit,
        'expired', expired, 'in_flight', sum(in_flight), 'retrying', sum(retried + postponed),
        'oldest_ms', min(oldest_ms), 'floors', jsonb_agg(committed_offset ORDER BY partition),
        'lag', sum(begun + count_between(q, partition, next_offset, end_offset))
            + (SELECT count(*) FROM pending WHERE queue = _name AND due_ms <= _now)
    )
    FROM groups g JOIN queues q ON q.id = g.queue_id,
    LATERAL (SELECT * FROM progress WHERE group_id = g.id OFFSET 0) p, LATERAL (
        SELECT count(*) AS begun, count(token) FILTER (WHERE visible_ms > _now) AS in_flight,
            count(*) FILTER (WHERE attempt > 0 AND (token IS NULL OR visible_ms <= _now)) AS retried,
            count(*) FILTER (WHERE attempt = 0 AND token IS NULL AND visible_ms > _now) AS postponed,
            (SELECT stored_ms FROM messages WHERE queue_id = q.id AND partition = p.partition
                AND message_offset >= committed_offset ORDER BY message_offset LIMIT 1) AS oldest_ms
        FROM deliveries WHERE group_id = g.id AND partition = p.partition AND message_offset >= committed_offset
    ) d
    WHERE g.queue = _name AND g.name = coalesce(_group_name, g.name) GROUP BY g.id ORDER BY g.name COLLATE "C";
END $$;

PERFORM configure_entry_points('describe_groups');
ALTER FUNCTION describe_groups SET lock_timeout = 1000; -- Clients of version 1 set none themselves.
