-- Storing a worker's heartbeats and outcomes.

CREATE TYPE job_update AS (
    number int, id text, action text, attempts int, delay_ms bigint, writes jsonb, checkpoint text, skipped boolean,
    partition int, message_offset bigint, token bigint
);

-- Renews, postpones or deletes the delivery of an update. Returns false if its lease has ended.
CREATE FUNCTION update_delivery(_group groups, _update job_update, _renewed_ms bigint) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    _visible_ms bigint;
BEGIN
    IF _update.action = 'acknowledge' THEN
        DELETE FROM deliveries WHERE group_id = _group.id AND partition = _update.partition
        AND message_offset = _update.message_offset AND token = _update.token;
        RETURN FOUND;
    END IF;

    _visible_ms = CASE
        WHEN _update.action = 'renew' THEN _renewed_ms
        WHEN _update.delay_ms > 0 THEN now_ms() + _update.delay_ms
        ELSE 0
    END;
    UPDATE deliveries SET attempt = _update.attempts, token = CASE _update.action WHEN 'renew' THEN token END,
        visible_ms = CASE _update.action WHEN 'renew' THEN greatest(visible_ms, _visible_ms) ELSE _visible_ms END
    WHERE group_id = _group.id AND partition = _update.partition
    AND message_offset = _update.message_offset AND token = _update.token;
    IF NOT FOUND THEN
        RETURN false;
    END IF;

    IF _update.action = 'redeliver' THEN
        PERFORM announce(_group, _update.partition, _visible_ms);
    END IF;
    RETURN true;
END $$;

-- Ends the jobs that are done and have only a result to store. It has the effect of update_delivery and apply_attempt,
-- but with one statement for all. Returns the updates that it has left out, because their deliveries have changed.
CREATE FUNCTION complete_jobs(_group groups, _successes jsonb) RETURNS SETOF job_update LANGUAGE plpgsql AS $$
DECLARE
    _now bigint = now_ms();
    _ending jsonb = jsonb_build_object('ended_ms', _now);
BEGIN
    RETURN QUERY WITH successes AS (
        SELECT * FROM jsonb_populate_recordset(NULL::job_update, _successes)
    ), acknowledged AS (
        DELETE FROM deliveries d USING successes s, LATERAL (
            SELECT ctid FROM deliveries WHERE group_id = _group.id AND partition = s.partition
            AND message_offset = s.message_offset AND token = s.token LIMIT 1
        ) held WHERE d.ctid = held.ctid AND d.token = s.token
        RETURNING number, id, attempts,
            parse_json(writes#>>'{records,0,report}') AS report, decode(writes#>>'{records,0,body}', 'base64') AS result
    ), completed AS (
        INSERT INTO job_rows AS known (queue, id, task, state, since_ms, expires_ms, attempt, encoding, value, secrets)
        SELECT _group.queue, id, report->>'task', 'done', _now, _now + (report->'lasts')::float8 * 1000, attempts,
            report->>'body', result, report->'secrets'
        FROM acknowledged
        ON CONFLICT (queue, id) DO UPDATE SET
            state = 'done', since_ms = _now, expires_ms = excluded.expires_ms, attempt = excluded.attempt,
            encoding = excluded.encoding, value = excluded.value, secrets = excluded.secrets,
            has_open_attempt = false, letter_queue_id = NULL, checkpoint = NULL, attempts = CASE
                WHEN known.has_open_attempt THEN with_ending(known.attempts, _ending) ELSE known.attempts
            END
        RETURNING CASE WHEN is_awaited THEN wake_waiters(queue, id)::text END
    )
    SELECT * FROM successes WHERE number NOT IN (SELECT number FROM acknowledged);
END $$;

-- Stores one update, and returns the status of its claim.
CREATE FUNCTION update_job(_group groups, _route job_route, _update job_update, _lease_ms bigint, _grace_ms bigint)
RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    _is_cancelled boolean;
BEGIN
    IF _update.token IS NOT NULL AND NOT update_delivery(_group, _update, now_ms() + _lease_ms - _grace_ms) THEN
        RETURN 'lost';
    END IF;

    IF _update.skipped AND _update.action <> 'renew' THEN
        PERFORM refund_start(_group, _update.partition, _update.message_offset, _update.token);
    END IF;
    IF _update.checkpoint IS NOT NULL THEN
        UPDATE job_rows SET checkpoint = decode(_update.checkpoint, 'base64')
        WHERE queue = _group.queue AND id = _update.id AND state <> 'done';
    END IF;

    PERFORM store_writes(_update.writes, _group.name, false, _group.queue, _route);

    IF _update.action = 'renew' THEN
        UPDATE job_rows SET leased_until_ms = now_ms() + _lease_ms WHERE queue = _group.queue AND id = _update.id
        RETURNING is_cancelled INTO _is_cancelled;
    END IF;
    RETURN CASE WHEN _is_cancelled THEN 'cancelled' ELSE 'held' END;
END $$;

-- See JobSource.update. Returns the statuses by the numbers of the updates. One that is left out is `held`.
CREATE FUNCTION update_jobs(
    _name text, _group_name text, _updates jsonb, _successes jsonb, _locked_queues jsonb, _lease_ms bigint,
    _grace_ms bigint
) RETURNS TABLE (number int, status text) LANGUAGE plpgsql AS $$
DECLARE
    _route job_route = route_of(_name, _group_name);
    _group groups;
BEGIN
    IF _locked_queues <> '[]' THEN
        PERFORM lock_queues(_locked_queues);
    END IF;

    -- Members of the same groups of steps end in any order, so their workers take turns.
    IF _updates @? '$[*].writes.notes[*].key ? (@ starts with "group:")' THEN
        PERFORM pg_advisory_xact_lock(hashtext('openmessaging groups'), hashtext(current_schema));
    END IF;

    IF _updates @> '[{"action": "redeliver"}]' OR _updates @> '[{"skipped": true}]' THEN
        SELECT * INTO _group FROM groups WHERE queue = _name AND name = _group_name FOR NO KEY UPDATE;
    ELSE
        SELECT * INTO _group FROM groups WHERE queue = _name AND name = _group_name;
    END IF;

    IF _route.to_side_queues THEN
        _updates = _updates || _successes;
        _successes = '[]';
    END IF;

    IF _updates <> '[]' THEN
        RETURN QUERY SELECT u.number, update_job(_group, _route, u, _lease_ms, _grace_ms)
        FROM jsonb_populate_recordset(NULL::job_update, _updates) u;
    END IF;
    IF _successes <> '[]' THEN
        RETURN QUERY SELECT u.number, update_job(_group, _route, u, _lease_ms, _grace_ms)
        FROM complete_jobs(_group, _successes) u;
    END IF;

    IF has_lanes(_group.id) THEN
        PERFORM free_places(_group, partition, message_offset, message_offset)
        FROM jsonb_populate_recordset(NULL::job_update, _updates || _successes) WHERE action <> 'renew';
    END IF;
END $$;

-- See JobTable.checkpoint.
CREATE FUNCTION read_checkpoint(_queue text, _id text) RETURNS bytea LANGUAGE plpgsql AS $$
BEGIN
    RETURN (SELECT checkpoint FROM job_rows WHERE queue = _queue AND id = _id AND is_kept(expires_ms, now_ms()));
END $$;

PERFORM configure_entry_points('update_jobs', 'read_checkpoint');
