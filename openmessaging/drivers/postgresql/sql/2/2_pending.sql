-- Pending messages: delayed ones, and those sent in an application's transaction.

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

PERFORM configure_entry_points('add_pending');
