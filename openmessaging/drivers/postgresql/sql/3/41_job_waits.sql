-- Jobs that wait for a time, and making them due now. The row of a job does not say where its message is.

-- Where the message of a retrying or postponed job is. A row is deleted some time after it is due.
CREATE TABLE job_waits (
    job_id text COLLATE "C",
    group_id bigint,
    message_offset bigint NOT NULL,
    due_ms bigint NOT NULL,
    partition int NOT NULL,
    is_postponed boolean NOT NULL DEFAULT false, -- whether the job itself has asked to wait
    PRIMARY KEY (job_id, group_id)
);
CREATE INDEX ON job_waits (due_ms) WHERE due_ms > 0; -- The condition keeps queries by job from using it.

-- Returns the id of the group that owns the rows of a queue, or null before its first worker.
CREATE FUNCTION owner_id(_queue text) RETURNS bigint LANGUAGE plpgsql STABLE AS $$
DECLARE
    _owner text = (SELECT owner FROM job_queues WHERE name = _queue);
BEGIN
    RETURN (SELECT id FROM groups WHERE queue = _queue AND name = _owner);
END $$;

ALTER FUNCTION update_delivery RENAME TO update_lease;
CREATE FUNCTION update_delivery(_group groups, _update job_update, _renewed_ms bigint) RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    IF NOT update_lease(_group, _update, _renewed_ms) THEN
        RETURN false;
    END IF;

    IF _update.action = 'redeliver' AND _update.delay_ms > 0 THEN
        INSERT INTO job_waits (job_id, group_id, partition, message_offset, due_ms)
        VALUES (_update.id, _group.id, _update.partition, _update.message_offset, now_ms() + _update.delay_ms)
        ON CONFLICT (job_id, group_id) DO UPDATE SET
            partition = excluded.partition, message_offset = excluded.message_offset, due_ms = excluded.due_ms,
            is_postponed = false;
    END IF;
    RETURN true;
END $$;

-- Returns until when a job has postponed itself, or null.
CREATE FUNCTION postponed_until(_queue text, _id text) RETURNS bigint LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN (SELECT due_ms FROM job_waits WHERE job_id = _id AND group_id = owner_id(_queue) AND is_postponed);
END $$;

-- Searches the postponed deliveries of a group for a job's. That is necessary if the job was put off before this
-- version, or by a worker that emulates the job store.
CREATE FUNCTION find_wait(_group groups, _id text) RETURNS job_waits LANGUAGE plpgsql AS $$
DECLARE
    _now bigint = now_ms();
    _wait job_waits;
BEGIN
    SELECT d.partition, d.message_offset INTO _wait.partition, _wait.message_offset FROM (
        SELECT partition, message_offset FROM deliveries
        WHERE group_id = _group.id AND visible_ms > _now AND token IS NULL ORDER BY partition, visible_ms
    ) d, message_of(_group.queue_id, d.partition, d.message_offset), identify_job(fields) job
    WHERE job.id = _id LIMIT 1;
    RETURN _wait;
END $$;

-- Makes the delivery of a retrying or postponed job visible now. The group is locked.
CREATE FUNCTION end_wait(_group groups, _job job_rows) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _now bigint = now_ms();
    _is_backing_off boolean = _job.since_ms + (_job.attempts->-1->>'delay_ms')::bigint > _now;
    _may_be_emulated boolean = _job.attempt > 0 AND (route_of(_group.queue, _group.name)).to_side_queues;
    _wait job_waits;
BEGIN
    DELETE FROM job_waits WHERE job_id = _job.id AND group_id = _group.id RETURNING * INTO _wait;
    IF NOT FOUND AND (_is_backing_off OR _may_be_emulated) THEN
        _wait = find_wait(_group, _job.id);
    END IF;

    UPDATE deliveries SET visible_ms = _now
    WHERE group_id = _group.id AND partition = _wait.partition AND message_offset = _wait.message_offset
    AND token IS NULL AND coalesce(visible_ms, 0) > _now;
    IF FOUND THEN
        PERFORM announce(_group, _wait.partition, _now);
    END IF;
END $$;

-- See JobTable.run_now.
CREATE FUNCTION run_job_now(_queue text, _id text) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _now bigint = now_ms();
    _group groups;
    _job job_rows;
BEGIN
    PERFORM FROM queues WHERE name = _queue FOR NO KEY UPDATE;
    SELECT * INTO _group FROM groups WHERE id = owner_id(_queue) FOR NO KEY UPDATE;
    PERFORM apply_newest_call(_queue, _id);

    SELECT * INTO _job FROM job_rows WHERE queue = _queue AND id = _id AND message_id IS NOT NULL
    AND shown_state(state, leased_until_ms, is_cancelled, _now) IN ('waiting', 'retrying') FOR NO KEY UPDATE;
    IF NOT FOUND THEN
        RETURN false;
    END IF;

    PERFORM end_wait(_group, _job);
    IF EXISTS (SELECT FROM pending WHERE message_id = _job.message_id) THEN
        PERFORM reschedule_message(_queue, _job.message_id, _now);
    END IF;

    UPDATE job_rows SET
        due_ms = CASE WHEN due_ms > _now THEN _now ELSE due_ms END,
        attempts = CASE
            WHEN state = 'retrying' AND attempts <> '[]' THEN with_ending(attempts, '{"delay_ms": 0}') ELSE attempts
        END
    WHERE queue = _queue AND id = _id;
    RETURN true;
END $$;

-- Deletes some of the waits that are over, and returns whether there may be more.
CREATE FUNCTION sweep_waits(_limit int) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _now bigint = now_ms();
    _over tid[] = ARRAY(
        SELECT ctid FROM job_waits WHERE due_ms > 0 AND due_ms <= _now ORDER BY due_ms LIMIT _limit
        FOR UPDATE SKIP LOCKED
    );
BEGIN
    DELETE FROM job_waits WHERE ctid = ANY (_over);
    RETURN cardinality(_over) = _limit;
END $$;

PERFORM configure_entry_points('run_job_now');
