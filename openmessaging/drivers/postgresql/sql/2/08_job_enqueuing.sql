-- Storing the writes of a client, which are JSON as `jobs/codec.py` writes it.
-- _is_joined says that the transaction is an application's. Then no queue is locked.

-- Where a group's records and notes go.
CREATE TYPE job_route AS (to_rows boolean, to_side_queues boolean);

CREATE FUNCTION route_of(_queue text, _group text) RETURNS job_route LANGUAGE plpgsql AS $$
DECLARE
    _has_side_queues boolean = EXISTS (SELECT FROM queues WHERE name = _queue || '.' || _group || '.job-states');
    _known job_queues;
BEGIN
    SELECT * INTO _known FROM job_queues WHERE name = _queue;
    IF _known.owner <> _group OR _has_side_queues AND _known.is_imported IS NOT true THEN
        RETURN (false, true);
    END IF;
    RETURN (true, _has_side_queues);
END $$;

-- Stores a batch without waiting for other senders: while its queue is locked, it joins the pending messages.
CREATE FUNCTION store_batch(_batch jsonb, _is_joined boolean) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _name text = _batch->>'queue';
    _partition int = coalesce((_batch->>'partition')::int, floor(random() * 1e6));
    _queue queues;
BEGIN
    IF NOT _is_joined AND NOT _batch ? 'delayed' THEN
        SELECT * INTO _queue FROM queues WHERE name = _name FOR NO KEY UPDATE SKIP LOCKED;
        IF FOUND THEN
            PERFORM admit(_name);
            _partition = _partition % _queue.partitions;
            PERFORM append(_queue, _partition, (_batch->'priority')::int, rows_of(_batch, _partition));
            RETURN;
        END IF;
    END IF;

    SELECT * INTO _queue FROM queues WHERE name = _name;
    IF NOT FOUND AND _is_joined AND _batch ? 'create' THEN
        PERFORM create_queue_at_commit(_name, (_batch->>'create')::int, '{}');
    ELSIF NOT FOUND AND NOT _is_joined THEN
        _queue = lock_queue(_name, (_batch->>'create')::int);
    END IF;
    PERFORM add_pending(_batch, _partition % coalesce(_queue.partitions, 1));
END $$;

-- Sends a record, a note or a cancellation to a side queue, for the clients that emulate the job store.
CREATE FUNCTION send_to_side_queue(
    _name text, _key text, _fields jsonb, _body bytea, _route job_route, _is_joined boolean
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _message jsonb;
BEGIN
    IF _route.to_rows THEN
        IF NOT EXISTS (SELECT FROM queues WHERE name = _name) THEN -- The side queues are being deleted.
            RETURN;
        END IF;
        _fields = _fields || '{"job.copy": "true"}';
    END IF;

    _message = jsonb_build_array(
        encode(convert_to(_key, 'UTF8'), 'base64'), jsonb_strip_nulls(_fields)::text, encode(_body, 'base64')
    );
    PERFORM store_batch(
        jsonb_build_object('queue', _name, 'partition', 0, 'priority', 5, 'messages', jsonb_build_array(_message)),
        _is_joined
    );
END $$;

CREATE FUNCTION store_record(_record jsonb, _group text, _route job_route, _is_joined boolean) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    _queue text = _record->>'queue';
    _id text = _record->>'id';
    _report job_report = jsonb_populate_record(NULL::job_report, parse_json(_record->>'report'));
    _body bytea = decode(_record->>'body', 'base64');
BEGIN
    IF _route.to_rows THEN
        PERFORM apply_record(_queue, _id, _report, _body, now_ms());
    END IF;
    IF NOT _route.to_side_queues THEN
        RETURN;
    END IF;

    PERFORM send_to_side_queue(
        _queue || '.' || _group || '.job-states', _id, jsonb_build_object('job', _record->'report'), _body, _route,
        _is_joined
    );
    IF _report.state = 'cancelled' THEN
        PERFORM send_to_side_queue(_queue || '.' || _group || '.job-cancellations', _id, '{}', '', _route, _is_joined);
    END IF;
END $$;

CREATE FUNCTION store_note(_note jsonb, _group text, _is_joined boolean) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _queue text = _note->>'queue';
    _body bytea = decode(_note->>'body', 'base64');
    _route job_route = route_of(_queue, _group);
BEGIN
    IF _route.to_rows THEN
        PERFORM apply_note(_queue, _note->>'key', _note->>'task', _body, now_ms());
    END IF;
    IF _route.to_side_queues THEN
        PERFORM send_to_side_queue(
            _queue || '.' || _group || '.job-notes', _note->>'key', jsonb_build_object('task.name', _note->'task'),
            _body, _route, _is_joined
        );
    END IF;
END $$;

-- _route is that of _queue, which a worker looks up once for all its outcomes. Both may be null.
CREATE FUNCTION store_writes(
    _writes jsonb, _group text, _is_joined boolean, _queue text = NULL, _route job_route = NULL
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _record jsonb;
BEGIN
    IF _writes ? 'notes' THEN
        PERFORM store_note(note, _group, _is_joined) FROM jsonb_array_elements(_writes->'notes') note;
    END IF;
    IF _writes ? 'batches' THEN
        PERFORM store_batch(batch, _is_joined) FROM jsonb_array_elements(_writes->'batches') batch;
    END IF;

    FOR _index IN 0 .. coalesce(jsonb_array_length(_writes->'records'), 0) - 1 LOOP
        _record = _writes->'records'->_index;
        PERFORM store_record(
            _record, _group,
            CASE _record->>'queue' WHEN _queue THEN _route ELSE route_of(_record->>'queue', _group) END,
            _is_joined
        );
    END LOOP;

    IF _writes ? 'deleted_notes' THEN
        PERFORM store_note(note, _group, _is_joined) FROM jsonb_array_elements(_writes->'deleted_notes') note;
    END IF;
END $$;

-- Locks the queues whose new messages must get their offsets now: dead letters, to which rows point, and the notes of
-- clients that emulate, whose order decides races.
CREATE FUNCTION lock_queues(_names jsonb) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _name text;
BEGIN
    FOR _name IN SELECT value FROM jsonb_array_elements_text(_names) ORDER BY value LOOP
        IF _name LIKE '%.dead-letter' OR EXISTS (SELECT FROM queues WHERE name = _name) THEN
            PERFORM lock_queue(_name, 1);
            PERFORM admit(_name);
        END IF;
    END LOOP;
END $$;

-- Returns the conflict with a job that has one of a request's chosen ids, or null.
CREATE FUNCTION find_used_id(_request jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    _now bigint = now_ms();
BEGIN
    RETURN (
        SELECT jsonb_build_object('job_id', id, 'state', shown_state(state, leased_until_ms, is_cancelled, _now))
        FROM jsonb_object_keys(_request->'ids') chosen, jsonb_array_elements_text(_request->'id_queues') name,
            LATERAL (SELECT * FROM job_rows WHERE queue = name AND id = chosen LIMIT 1) job
        WHERE is_kept(expires_ms, _now) AND state <> 'unknown' LIMIT 1
    );
END $$;

-- Takes a request's chosen ids and unique key. Returns null, or else takes nothing and returns a Conflict.
-- It waits for an open transaction that has taken one of them, as any unique index does.
CREATE FUNCTION take_ids_and_key(_request jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    _now bigint = now_ms();
    _conflict jsonb = find_used_id(_request);
    _taken tid[] = '{}';
    _row tid;
    _id text;
    _queue text;
    _holder text;
BEGIN
    FOR _id, _queue IN SELECT * FROM jsonb_each_text(_request->'ids') WHERE value IS NOT NULL LOOP
        EXIT WHEN _conflict IS NOT NULL;

        DELETE FROM job_rows WHERE queue = _queue AND id = _id AND (NOT is_kept(expires_ms, _now) OR state = 'unknown');
        INSERT INTO job_rows (queue, id, since_ms) VALUES (_queue, _id, _now)
        ON CONFLICT DO NOTHING RETURNING ctid INTO _row;
        IF FOUND THEN
            _taken = _taken || _row;
        ELSE
            _conflict = jsonb_build_object('job_id', _id, 'state', 'waiting');
        END IF;
    END LOOP;

    IF _conflict IS NULL AND _request ? 'unique' THEN
        _holder = take_key(_request->>'queue', _request->'unique'->>0, _request->'unique'->>1, _now);
        _conflict = CASE WHEN _holder IS NOT NULL THEN jsonb_build_object('job_id', _holder) END;
    END IF;

    IF _conflict IS NOT NULL THEN
        DELETE FROM job_rows WHERE ctid = ANY (_taken);
    END IF;
    RETURN _conflict;
END $$;

-- On the driver's own connection, a wait would hold up other calls. So this fails soon, and the client tries again.
CREATE FUNCTION try_ids_and_key(_request jsonb) RETURNS jsonb LANGUAGE plpgsql SET lock_timeout = 25 AS $$
BEGIN
    RETURN take_ids_and_key(_request);
END $$;

-- Returns as take_ids_and_key, but also lets a request join or end the burst of a debounced job.
CREATE FUNCTION apply_conditions(_request jsonb, _is_joined boolean) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    _conflict jsonb;
BEGIN
    IF _request->'writes' ? 'deleted_notes' AND NOT _request->'writes' ? 'batches' AND _request ? 'unique' THEN
        RETURN end_burst(_request);
    END IF;

    LOOP
        _conflict = CASE WHEN _is_joined THEN take_ids_and_key(_request) ELSE try_ids_and_key(_request) END;
        EXIT WHEN _conflict IS NULL OR _conflict ? 'state' OR NOT _request ? 'newest_call';
        EXIT WHEN join_burst(_request, _conflict->>'job_id', _is_joined);
    END LOOP;
    RETURN _conflict;
END $$;

-- Stores a request's writes if its conditions hold, and otherwise returns a Conflict or the reason of a refusal.
CREATE FUNCTION store_request(_request jsonb, _is_joined boolean) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    _conflict jsonb;
BEGIN
    IF NOT _is_joined AND _request ? 'locked_queues' THEN
        PERFORM lock_queues(_request->'locked_queues');
    END IF;

    IF _request ?| '{ids,unique}' THEN
        IF NOT (route_of(_request->>'queue', _request->>'group')).to_rows THEN
            RETURN jsonb_build_object(
                'reason', format(
                    'unique keys and chosen ids need the jobs of %s to be indexed for the group %s',
                    _request->>'queue', _request->>'group'
                ),
                'next_step', 'Start a worker of this release first. '
                    'If another group runs the queue too, enqueue after the commit'
            );
        END IF;
        _conflict = apply_conditions(_request, _is_joined);
    END IF;

    IF _conflict IS NULL THEN
        PERFORM store_writes(_request->'writes', _request->>'group', _is_joined);
    END IF;
    RETURN _conflict;
END $$;

-- See JobTable.enqueue. A call that is repeated after a lost connection is recognised as in `send`.
CREATE FUNCTION enqueue_jobs(_sender bigint, _number bigint, _request jsonb) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    _conflict jsonb;
BEGIN
    -- This also waits for the first attempt, which may still be running.
    INSERT INTO senders AS s VALUES (_sender, _number, now_ms(), 'null')
    ON CONFLICT (id) DO UPDATE SET number = _number, sent_ms = excluded.sent_ms, result = 'null'
    WHERE s.number < _number;
    IF NOT FOUND THEN
        RETURN (SELECT result FROM senders WHERE id = _sender);
    END IF;

    _conflict = store_request(_request, false);
    IF _conflict IS NOT NULL THEN
        UPDATE senders SET result = _conflict WHERE id = _sender;
    END IF;
    RETURN _conflict;
END $$;

-- Does what enqueue_jobs does for one new job without a delay, notes or conditions, at less cost. That is the call
-- for which a web request waits. Returns false, having done nothing, for a new sender, a repeat or a missing queue.
CREATE FUNCTION enqueue_plain_job(
    _sender bigint, _number bigint, _queue text, _id text, _task text, _message_id text, _enqueued_ms bigint,
    _fields json, _call bytea
) RETURNS boolean LANGUAGE plpgsql SET search_path FROM CURRENT SET enable_seqscan = off AS $$
DECLARE
    _now bigint = now_ms();
BEGIN
    UPDATE senders SET number = _number, sent_ms = _now, result = 'null'
    WHERE id = _sender AND number < _number AND EXISTS (SELECT FROM queues WHERE name = _queue);
    IF NOT FOUND THEN
        RETURN false;
    END IF;

    INSERT INTO pending (due_ms, partition, priority, queue, fields, body)
    VALUES (0, _now % 256, 5, _queue, _fields, _call);
    INSERT INTO job_rows (queue, id, task, since_ms, enqueued_ms, message_id, call)
    VALUES (_queue, _id, _task, _now, _enqueued_ms, _message_id, _call) ON CONFLICT DO NOTHING;

    PERFORM pg_notify(current_schema, _queue);
    RETURN true;
END $$;

-- Enqueues in the caller's transaction. A conflict is returned and not raised, so that the transaction can go on.
CREATE FUNCTION enqueue_in_transaction(_request text) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN store_request(_request::jsonb, true)::text;
END $$;

PERFORM configure_entry_points('enqueue_jobs', 'enqueue_in_transaction');
