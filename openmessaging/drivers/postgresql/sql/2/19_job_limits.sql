-- Declaring the limits of tasks, asking about them, and deleting them with their group.

-- Gives the leases of a locked group the places that its limits now call for. Locking them keeps each from ending
-- unnoticed. Workers lock theirs in any order, so this gives up before a deadlock is due, and the client tries again.
CREATE FUNCTION review_places(_group groups) RETURNS void LANGUAGE plpgsql SET lock_timeout = 250 AS $$
DECLARE
    _lease deliveries;
    _lane bytea;
BEGIN
    FOR _lease IN
        SELECT * FROM deliveries WHERE group_id = _group.id AND visible_ms IS NOT NULL AND token IS NOT NULL
        ORDER BY partition, visible_ms FOR SHARE
    LOOP
        SELECT lane INTO _lane
        FROM message_of(_group.queue_id, _lease.partition, _lease.message_offset), lane_of_message(_group.id, fields);

        DELETE FROM job_places WHERE group_id = _group.id AND partition = _lease.partition
        AND message_offset = _lease.message_offset AND lane IS DISTINCT FROM _lane;

        INSERT INTO job_places (group_id, partition, message_offset, token, lane)
        SELECT _group.id, _lease.partition, _lease.message_offset, _lease.token, _lane WHERE _lane IS NOT NULL
        ON CONFLICT DO NOTHING;
    END LOOP;
END $$;

-- See JobSource.declare_limits. Returns the group's id. The next claims sort the waiting jobs by the new limits.
CREATE FUNCTION declare_limits(_name text, _group_name text, _limits jsonb) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    _group groups = lock_group(_name, _group_name);
    _declared job_limits[] = ARRAY(
        SELECT (_group.id, key, by_key, concurrency, starts, period_ms)::job_limits
        FROM jsonb_each(jsonb_strip_nulls(_limits)), jsonb_populate_record(NULL::job_limits, value) ORDER BY key
    );
BEGIN
    IF _declared = ARRAY(SELECT l FROM job_limits l WHERE group_id = _group.id AND _limits ? task ORDER BY task) THEN
        RETURN _group.id;
    END IF;

    DELETE FROM job_limits WHERE group_id = _group.id AND _limits ? task;
    INSERT INTO job_limits SELECT * FROM unnest(_declared);
    PERFORM review_places(_group);

    INSERT INTO job_limited_groups (group_id, review_partition, review_offset) VALUES (_group.id, 0, -1)
    ON CONFLICT (group_id) DO UPDATE SET review_partition = 0, review_offset = -1;
    PERFORM pg_notify(current_schema, _name);
    RETURN _group.id;
END $$;

-- See JobTable.limit_usage.
CREATE FUNCTION limit_usage(_queue text, _task text, _key text) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    _owner text = (SELECT owner FROM job_queues WHERE name = _queue);
    _group_id bigint = (SELECT id FROM groups WHERE queue = _queue AND name = _owner);
    _limit job_limits;
    _lane bytea;
BEGIN
    SELECT * INTO _limit FROM job_limits WHERE group_id = _group_id AND task = _task;
    IF NOT FOUND THEN
        RETURN NULL;
    END IF;

    _lane = lane_of_key(_limit, _key);
    RETURN jsonb_build_object(
        'limit', _limit,
        'running', (SELECT count(*) FROM job_places WHERE lane = _lane),
        'next_start_ms', coalesce(next_start(_lane, _limit, now_ms()), 0)
    );
END $$;

-- Deletes the limits of a locked group whose lanes are empty. Its starts expire by themselves.
CREATE FUNCTION forget_limits(_group_id bigint) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    DELETE FROM job_limits WHERE group_id = _group_id;
    DELETE FROM job_limited_groups WHERE group_id = _group_id;
    DELETE FROM job_rounds WHERE group_id = _group_id;
    DELETE FROM job_freed_places WHERE group_id = _group_id;
END $$;

ALTER FUNCTION delete_group RENAME TO drop_group;
CREATE FUNCTION delete_group(_name text, _group_name text) RETURNS void LANGUAGE plpgsql SET lock_timeout = 1000 AS $$
DECLARE
    _queue queues = lock_queue(_name);
    _group groups = lock_group(_name, _group_name);
BEGIN
    IF has_lanes(_group.id) THEN
        PERFORM finish(_group, partition, 0, end_offset, NULL) FROM partitions WHERE queue_id = _queue.id;
        PERFORM forget_limits(_group.id);
    END IF;
    PERFORM drop_group(_name, _group_name);
END $$;

ALTER FUNCTION delete_queue RENAME TO drop_queue;
CREATE FUNCTION delete_queue(_name text) RETURNS void LANGUAGE plpgsql SET lock_timeout = 1000 AS $$
DECLARE
    _queue queues = lock_queue(_name);
    _group_ids bigint[] = ARRAY(SELECT id FROM groups WHERE queue = _queue.name);
BEGIN
    PERFORM drop_queue(_name);
    PERFORM forget_limits(id) FROM unnest(_group_ids) id;
END $$;

PERFORM configure_entry_points('declare_limits', 'limit_usage', 'delete_group', 'delete_queue');
