-- The messages of withdrawn jobs. Such a message stays for the other groups of its queue, and the owner passes over it.

-- A tombstone goes with its message, so the job's own row may expire earlier.
CREATE TABLE job_tombstones (
    queue text COLLATE "C",
    message_id text COLLATE "C",
    redrives int, -- a job that is retried by hand keeps its message's id
    PRIMARY KEY (queue, message_id, redrives)
);

-- Stands in for the owner's cursors until its first worker starts: every message before next_offset is withdrawn.
CREATE TABLE job_fronts (
    queue_id bigint,
    next_offset bigint NOT NULL,
    partition int,
    PRIMARY KEY (queue_id, partition)
) WITH (fillfactor = 20);

CREATE FUNCTION tombstone_of(_queue text, _fields json) RETURNS SETOF tid LANGUAGE sql STABLE AS $$
    SELECT row_id FROM identify_job(_fields) job, LATERAL (
        SELECT ctid AS row_id FROM job_tombstones
        WHERE queue = _queue AND message_id = job.message_id AND redrives = job.redrives LIMIT 1
    ) tombstone
$$;

CREATE FUNCTION has_tombstones(_queue text, _group_name text) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    PERFORM FROM job_tombstones WHERE queue = _queue LIMIT 1;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    RETURN EXISTS (SELECT FROM job_queues WHERE name = _queue AND owner = _group_name);
END $$;

-- Returns the offset after the run of withdrawn messages that begins at _from. One step passes at most 1,000.
CREATE FUNCTION end_of_withdrawn(_queue text, _partition partitions, _from bigint) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    _end bigint;
BEGIN
    _from = greatest(_from, _partition.first_offset, (
        SELECT next_offset FROM job_fronts WHERE queue_id = _partition.queue_id AND partition = _partition.partition
    ));
    _end = least(_from + 1000, _partition.end_offset);

    RETURN coalesce((
        SELECT message_offset FROM messages
        WHERE queue_id = _partition.queue_id AND partition = _partition.partition
        AND message_offset >= _from AND message_offset < _end
        AND (SELECT tombstone FROM tombstone_of(_queue, fields) tombstone) IS NULL
        ORDER BY message_offset LIMIT 1
    ), _end);
END $$;

-- Moves the cursors of a locked group past the withdrawn messages that it would read next.
CREATE FUNCTION advance_cursors(_group groups) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _partition partitions;
    _from bigint;
    _end bigint;
BEGIN
    FOR _partition IN SELECT * FROM partitions WHERE queue_id = _group.queue_id LOOP
        SELECT next_offset INTO _from FROM cursors WHERE group_id = _group.id AND partition = _partition.partition;
        _end = end_of_withdrawn(_group.queue, _partition, _from);

        UPDATE cursors SET next_offset = _end
        WHERE group_id = _group.id AND partition = _partition.partition AND next_offset < _end;
    END LOOP;
END $$;

-- Does the same for a locked queue whose owner is no consumer group yet.
CREATE FUNCTION advance_fronts(_queue text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO job_fronts (queue_id, partition, next_offset)
    SELECT queue_id, partition, end_of_withdrawn(_queue, p, 0) FROM partitions p
    WHERE queue_id = (SELECT id FROM queues WHERE name = _queue)
    ON CONFLICT (queue_id, partition) DO UPDATE SET next_offset = excluded.next_offset;
END $$;

-- Acknowledges the withdrawn messages at the front of a lane, up to 1,000 in each priority. The group is locked.
CREATE FUNCTION advance_lane(_group groups, _lane bytea) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _waiting job_lanes;
    _entry record;
BEGIN
    FOR _waiting IN SELECT * FROM job_lanes WHERE lane = _lane LOOP
        FOR _entry IN
            SELECT row_id, sort_key, partition, message_offset,
                (SELECT tombstone FROM tombstone_of(_group.queue, fields) tombstone) IS NOT NULL AS is_withdrawn
            FROM first_entries(_waiting, 1000), message_of(_group.queue_id, sort_key[3]::int, sort_key[2])
        LOOP
            EXIT WHEN NOT _entry.is_withdrawn;

            DELETE FROM job_lane_entries WHERE ctid = _entry.row_id;
            DELETE FROM deliveries
            WHERE group_id = _group.id AND partition = _entry.partition AND message_offset = _entry.message_offset;
            _waiting.first_key = _entry.sort_key;
        END LOOP;

        UPDATE job_lanes SET first_key = _waiting.first_key
        WHERE lane = _lane AND priority = _waiting.priority AND first_key < _waiting.first_key;
    END LOOP;

    PERFORM drop_empty_lanes(ARRAY[_lane]);
END $$;

-- Acknowledges the withdrawn messages among new leases, and returns the other leases. The group is locked.
CREATE FUNCTION without_withdrawn(_group groups, _leased deliveries[]) RETURNS deliveries[] LANGUAGE plpgsql AS $$
DECLARE
    _lease deliveries;
    _lanes bytea[] = '{}';
BEGIN
    FOR _lease IN
        SELECT d.* FROM unnest(_leased) d, message_of(_group.queue_id, d.partition, d.message_offset),
            tombstone_of(_group.queue, fields)
    LOOP
        _lanes = array_append(_lanes, coalesce((
            SELECT lane FROM job_places
            WHERE group_id = _group.id AND partition = _lease.partition AND message_offset = _lease.message_offset
        ), unlimited_lane(_group.id)));

        PERFORM refund_lane_start(_group, _lease.partition, _lease.message_offset, _lease.token);
        PERFORM finish(_group, _lease.partition, _lease.message_offset, _lease.message_offset, _lease.token);
        _leased = array_remove(_leased, _lease);
    END LOOP;

    PERFORM advance_lane(_group, lane) FROM (SELECT DISTINCT unnest(_lanes)) lanes (lane);
    RETURN _leased;
END $$;

-- Plain consumers in the owner's group do not get withdrawn messages either.
CREATE OR REPLACE FUNCTION lease(
    _name text, _group_name text, _left int, _lease_ms bigint, _token bigint, _in_turn boolean,
    OUT leased jsonb, OUT wait_ms bigint
) LANGUAGE plpgsql SET lock_timeout = 1000 AS $$
DECLARE
    _number bigint = CASE WHEN _in_turn THEN 20 ELSE 0 END;
    _group groups;
BEGIN
    IF NOT has_lanes((SELECT id FROM groups WHERE queue = _name AND name = _group_name))
        AND NOT has_tombstones(_name, _group_name) THEN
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

-- An import, after another group has become the owner, must not bring a withdrawn job back.
ALTER FUNCTION apply_message RENAME TO apply_stored_message;
CREATE FUNCTION apply_message(_queue text, _source text, _message messages) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF _source <> _queue OR NOT EXISTS (SELECT FROM tombstone_of(_queue, _message.fields)) THEN
        PERFORM apply_stored_message(_queue, _source, _message);
    END IF;
END $$;

-- Deletes the tombstones of the messages before an offset, which are about to be deleted.
CREATE FUNCTION trim_tombstones(_name text, _partition int, _offset bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _queue_id bigint;
    _first bigint;
BEGIN
    PERFORM FROM job_tombstones WHERE queue = _name LIMIT 1;
    IF NOT FOUND THEN
        RETURN;
    END IF;

    _queue_id = (lock_queue(_name)).id;
    SELECT first_offset INTO _first FROM partitions WHERE queue_id = _queue_id AND partition = _partition;
    DELETE FROM job_tombstones WHERE ctid = ANY (ARRAY(
        SELECT tombstone FROM messages, tombstone_of(_name, fields) tombstone
        WHERE queue_id = _queue_id AND partition = _partition AND message_offset BETWEEN _first AND _offset - 1
    ));
END $$;

PERFORM configure_entry_points('lease');
