-- Pending messages: delayed ones, and those sent in an application's transaction.

-- Decodes a batch. With `sent_ms`, its due times are by the sender's clock, which then showed that time.
CREATE OR REPLACE FUNCTION rows_of(_batch jsonb, _partition int) RETURNS pending[] LANGUAGE plpgsql AS $$
DECLARE
    _queue text = _batch->>'queue';
    _priority int = _batch->'priority';
    _skew_ms bigint = coalesce(now_ms() - (_batch->>'sent_ms')::bigint, 0);
BEGIN
    IF abs(_skew_ms) < 1000 THEN -- It cannot be told from the time that the batch took to get here.
        _skew_ms = 0;
    END IF;

    RETURN ARRAY(
        SELECT (
            0, CASE WHEN (m->>3)::bigint <> 0 THEN storable_due((m->>3)::bigint + _skew_ms) ELSE 0 END,
            _partition, _priority, _queue, m->>4, decode(m->>0, 'base64'), (m->>1)::json, decode(m->>2, 'base64')
        )::pending
        FROM jsonb_array_elements(_batch->'messages') m
    );
END $$;

-- Notifies a queue's consumers, unless that could harm the transaction, which may be an application's.
-- Transactions that notify commit one after another, so only one at a time does. The others' messages are found by
-- polling. A transaction that has notified cannot be prepared for a two-phase commit.
CREATE FUNCTION try_notify(_queue text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF current_setting('max_prepared_transactions') <> '0' THEN
        RETURN;
    END IF;

    IF pg_try_advisory_xact_lock(hashtext('openmessaging notify'), 0) THEN
        PERFORM pg_notify(current_schema, _queue);
    END IF;
END $$;

-- Stores a batch without offsets. It waits for no lock, and holds none that another sender waits for.
CREATE OR REPLACE FUNCTION add_pending(_batch jsonb, _partition int) RETURNS jsonb LANGUAGE plpgsql AS $$
DECLARE
    _rows pending[] = rows_of(_batch, _partition);
BEGIN
    INSERT INTO pending OVERRIDING USER VALUE SELECT * FROM unnest(_rows);
    PERFORM index_calls(_batch->>'queue', _rows);
    PERFORM try_notify(_batch->>'queue');

    RETURN jsonb_build_object('partition', _partition, 'base_offset', -1, 'store_ms', now_ms());
END $$;

-- Stores batches and acknowledges runs of messages, all or nothing. Returns the placements.
CREATE OR REPLACE FUNCTION send(_sender bigint, _number bigint, _batches jsonb, _acks jsonb) RETURNS jsonb
LANGUAGE plpgsql AS $$
DECLARE
    _queue queues;
    _batch jsonb;
    _index int;
    _partition int;
    _is_behind boolean;
    _result jsonb;
    _results jsonb[] = '{}';
BEGIN
    PERFORM pg_advisory_xact_lock(_sender); -- the first attempt may still be running
    SELECT result INTO _result FROM senders WHERE id = _sender AND number >= _number;
    IF FOUND THEN
        RETURN _result;
    END IF;

    FOR _batch, _index IN SELECT * FROM jsonb_array_elements(_batches) WITH ORDINALITY ORDER BY value->>'queue', 2 LOOP
        IF _queue.name IS DISTINCT FROM _batch->>'queue' THEN
            _queue = lock_queue(_batch->>'queue', (_batch->>'create')::int);
            _is_behind = admit(_queue.name);
            IF _is_behind THEN -- nothing may overtake a message that was committed earlier
                _is_behind = next_due(_queue.name) IS NOT DISTINCT FROM 0;
            END IF;
        END IF;
        _partition = coalesce((_batch->>'partition')::int, floor(random() * _queue.partitions));
        IF _partition NOT BETWEEN 0 AND _queue.partitions - 1 THEN
            PERFORM refuse(1418, format('%s has no partition %s', _queue.name, _partition),
                format('It has %s, numbered from 0', _queue.partitions), 'partition');
        ELSIF _queue.config ? 'compact' AND _batch @? 'strict $.messages[*][0] ? (@ == null)' THEN
            PERFORM refuse(1418, _queue.name || ' is compacted, so each message needs a key', 'Give it one', 'key');
        END IF;
        _result = CASE WHEN _batch ? 'once' THEN find_original(_queue, _batch->'once') END;
        IF _result IS NULL THEN
            _result = CASE WHEN _is_behind OR _batch ? 'delayed' THEN add_pending(_batch, _partition)
                ELSE append(_queue, _partition, (_batch->'priority')::int, rows_of(_batch, _partition)) END;
            IF _batch ? 'once' THEN
                PERFORM note_original(_queue, _batch->'once', _result);
            END IF;
        END IF;
        _results[_index] = _result;
    END LOOP;

    IF _acks <> '[]' THEN
        PERFORM acknowledge(_acks, true);
    END IF;

    _result = to_jsonb(_results);
    INSERT INTO senders VALUES (_sender, _number, now_ms(), _result)
    ON CONFLICT (id) DO UPDATE SET number = _number, sent_ms = excluded.sent_ms, result = _result;
    RETURN _result;
END $$;

-- Gives a delayed message a new due time, or with null cancels it. Returns false if it is too late.
CREATE OR REPLACE FUNCTION reschedule(_name text, _message_id text, _due_ms bigint) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    _queue queues = lock_queue(_name);
    _rows tid[] = ARRAY(SELECT ctid FROM pending WHERE message_id = _message_id);
BEGIN
    PERFORM pg_notify(current_schema, _name);
    IF _due_ms IS NULL THEN
        DELETE FROM pending WHERE ctid = ANY (_rows) AND queue = _name AND due_ms > now_ms();
    ELSE
        UPDATE pending SET due_ms = storable_due(_due_ms)
        WHERE ctid = ANY (_rows) AND queue = _name AND due_ms > now_ms();
    END IF;

    RETURN FOUND;
END $$;

PERFORM configure_entry_points('add_pending', 'send', 'reschedule');
ALTER FUNCTION send SET lock_timeout = 1000; -- Clients of version 1 set none themselves.
