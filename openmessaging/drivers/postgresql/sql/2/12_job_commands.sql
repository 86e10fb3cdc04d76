-- Cancelling, retrying and deleting jobs.

-- Copies a record that belongs to no delivery to the side queue of states, if there is one.
CREATE FUNCTION copy_record(_queue text, _id text, _report jsonb) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM send_to_side_queue(
        states.name, _id,
        jsonb_build_object('job',
            (jsonb_build_object('lasts', coalesce(config->'retention_age', '0')) || _report)::text),
        '', (true, true), false
    ) FROM job_queues q JOIN queues states ON states.name = _queue || '.' || owner || '.job-states'
    WHERE q.name = _queue;
END $$;

CREATE FUNCTION cancel_job(_queue text, _id text) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF NOT apply_cancellation(_queue, _id, now_ms()) THEN
        RETURN EXISTS (SELECT FROM read_job(_queue, _id) WHERE job->>'state' = 'cancelled');
    END IF;

    PERFORM send_to_side_queue(_queue || '.' || owner || '.job-cancellations', _id, '{}', '1', (true, true), false)
    FROM job_queues WHERE name = _queue;
    PERFORM copy_record(_queue, _id, '{"state": "cancelled"}');
    RETURN true;
END $$;

CREATE FUNCTION dead_letter_of(_queue text, _id text) RETURNS SETOF messages LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN QUERY SELECT m.* FROM (SELECT * FROM job_rows WHERE queue = _queue AND id = _id LIMIT 1) job, LATERAL (
        SELECT * FROM messages
        WHERE queue_id = letter_queue_id AND partition = letter_partition AND message_offset = letter_offset LIMIT 1
    ) m;
END $$;

-- Returns the delivery of a job's dead letter to the group `redrive`, which is then locked; nulls if it has none.
-- The earlier letters that the group has not read get deliveries too, so that this one can be settled out of turn.
CREATE FUNCTION lock_dead_letter(_queue text, _id text) RETURNS deliveries LANGUAGE plpgsql AS $$
DECLARE
    _config CONSTANT jsonb = '{"invisible_time": 30.0, "backoff": {"max_delivery": 1000000}}';
    _letter record;
    _group groups;
    _next_offset bigint;
    _delivery deliveries;
BEGIN
    SELECT name, partition, message_offset INTO _letter FROM dead_letter_of(_queue, _id) JOIN queues ON id = queue_id;
    IF NOT FOUND THEN
        RETURN NULL;
    END IF;

    PERFORM join_group(_letter.name, NULL, 'redrive', _config, false, '0', NULL);
    _group = lock_group(_letter.name, 'redrive');
    _next_offset = (SELECT next_offset FROM cursors WHERE group_id = _group.id AND partition = _letter.partition);

    INSERT INTO deliveries (group_id, message_offset, visible_ms, partition, priority, attempt, size)
    SELECT _group.id, message_offset, 0, partition, 5, 0, length(body) FROM messages
    WHERE queue_id = _group.queue_id AND partition = _letter.partition
    AND message_offset BETWEEN _next_offset AND _letter.message_offset;
    UPDATE cursors SET next_offset = greatest(next_offset, _letter.message_offset + 1), due_ms = 0
    WHERE group_id = _group.id AND partition = _letter.partition;

    SELECT * INTO _delivery FROM deliveries
    WHERE group_id = _group.id AND partition = _letter.partition AND message_offset = _letter.message_offset;
    IF _delivery.token IS NOT NULL AND _delivery.visible_ms > now_ms() THEN
        PERFORM refuse(1502, 'a redrive holds the dead letter of the job ' || _id, 'Try again when it has ended');
    END IF;
    RETURN _delivery;
END $$;

CREATE FUNCTION settle_dead_letter(_delivery deliveries) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM finish(g, _delivery.partition, _delivery.message_offset, _delivery.message_offset, NULL)
    FROM groups g WHERE id = _delivery.group_id;
END $$;

-- See JobTable.retry.
CREATE FUNCTION retry_job(_id text, _request jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    _queue text = _request->>'queue';
    _delivery deliveries = lock_dead_letter(_queue, _id);
    _conflict jsonb;
BEGIN
    IF _delivery.group_id IS NULL THEN
        RETURN 'false';
    END IF;

    _conflict = store_request(_request || jsonb_build_object('group', owner), false) FROM job_queues
    WHERE name = _queue;
    IF _conflict IS NOT NULL THEN
        RETURN _conflict;
    END IF;

    PERFORM settle_dead_letter(_delivery);
    RETURN 'true';
END $$;

CREATE FUNCTION delete_job(_queue text, _id text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _report jsonb;
BEGIN
    PERFORM settle_dead_letter(lock_dead_letter(_queue, _id));

    DELETE FROM job_rows WHERE queue = _queue AND id = _id AND state = 'failed'
    RETURNING jsonb_build_object('state', state, 'lasts', 1e-9, 'attempt', attempt, 'redrives', redrives) INTO _report;
    IF FOUND THEN
        PERFORM copy_record(_queue, _id, _report);
    END IF;
END $$;

-- Deletes some of the jobs that have expired, and returns whether there may be more.
CREATE FUNCTION clean_jobs() RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _step_size CONSTANT int = 5000;
    _now bigint = now_ms();
    _expired tid[] = ARRAY(
        SELECT ctid FROM job_rows WHERE expires_ms <= _now ORDER BY expires_ms LIMIT _step_size FOR UPDATE SKIP LOCKED
    );
BEGIN
    DELETE FROM job_rows WHERE ctid = ANY (_expired);
    DELETE FROM job_graces WHERE visible_ms < _now - 86400000;
    PERFORM sweep_newest_calls(_step_size);
    RETURN clean_lanes(_step_size) OR cardinality(_expired) = _step_size;
END $$;

-- See JobTable.forget_older.
CREATE FUNCTION forget_older_jobs(_queue text, _age_ms bigint) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _before_ms bigint = now_ms() - _age_ms;
BEGIN
    DELETE FROM job_rows WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM job_rows WHERE queue = _queue AND state = 'done' AND since_ms >= 0 AND since_ms < _before_ms
        ORDER BY since_ms LIMIT 5000 FOR UPDATE SKIP LOCKED
    ));
    RETURN FOUND;
END $$;

PERFORM configure_entry_points(
    'cancel_job', 'dead_letter_of', 'retry_job', 'delete_job', 'clean_jobs', 'forget_older_jobs'
);
