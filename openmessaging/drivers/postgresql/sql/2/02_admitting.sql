-- Finding the pending messages that are due. While a snapshot is open, as during pg_dump, admitted ones stay in the
-- index as dead rows. So each scan begins at a floor, below which no row is left and none can appear.
--
-- Whoever writes to `pending` keeps two rules: a row with due_ms 0 gets its id from the INSERT, and any other due_ms is
-- in the future or comes from `storable_due`.

-- A missing row only makes a scan longer. The table is unlogged, so that it never reaches a replica whose sequence or
-- clock is behind. Ids commit out of order, so a mark becomes the floor only when all who were writing then have ended.
CREATE UNLOGGED TABLE pending_floors (
    queue text PRIMARY KEY,
    first_id bigint NOT NULL DEFAULT 0, -- of the rows with due_ms 0
    first_due_ms bigint NOT NULL DEFAULT -1::bigint << 63, -- of the others
    marked_id bigint NOT NULL DEFAULT 0,
    marked_ms bigint NOT NULL DEFAULT 0,
    writers text[] NOT NULL DEFAULT '{}',
    checked_ms bigint NOT NULL DEFAULT 0
) WITH (fillfactor = 20);

-- Moves a time that is long past above every floor. The message is due either way.
CREATE FUNCTION storable_due(_due_ms bigint) RETURNS bigint LANGUAGE sql
AS 'SELECT greatest(_due_ms, now_ms() - 2000)';

CREATE FUNCTION floor_of(_name text, OUT id bigint, OUT due_ms bigint) LANGUAGE plpgsql STABLE AS $$
BEGIN
    SELECT first_id, first_due_ms INTO id, due_ms FROM pending_floors WHERE queue = _name;
    IF NOT FOUND THEN
        id = 0;
        due_ms = -1::bigint << 63;
    END IF;
END $$;

-- When a queue's next pending message is due, or null. It is 0 for one from an application's transaction.
CREATE FUNCTION next_due(_name text) RETURNS bigint LANGUAGE plpgsql STABLE AS $$
DECLARE
    _floor record = floor_of(_name);
BEGIN
    RETURN coalesce(
        (SELECT due_ms FROM pending WHERE queue = _name AND due_ms = 0 AND id >= _floor.id ORDER BY id LIMIT 1),
        (SELECT due_ms FROM pending WHERE queue = _name AND due_ms >= _floor.due_ms ORDER BY due_ms LIMIT 1)
    );
END $$;

-- The other transactions that may have uncommitted rows in `pending`. Each takes this lock before it draws an id.
CREATE FUNCTION pending_writers() RETURNS text[] LANGUAGE plpgsql AS $$
BEGIN
    RETURN ARRAY(
        SELECT CASE WHEN pid IS NULL THEN 'prepared' ELSE virtualtransaction END FROM pg_locks
        WHERE relation = 'pending'::regclass AND mode = 'RowExclusiveLock' AND pid IS DISTINCT FROM pg_backend_pid()
    );
END $$;

-- Raises the floor of a locked queue, at most once a second. _admitted_id is that of a message that was just admitted.
CREATE FUNCTION raise_floor(_name text, _admitted_id bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _now bigint = now_ms();
    _floor pending_floors;
    _writers text[];
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' THEN -- It would not see what the writers committed.
        RETURN;
    END IF;

    SELECT * INTO _floor FROM pending_floors WHERE queue = _name;
    IF NOT FOUND THEN
        INSERT INTO pending_floors (queue) VALUES (_name) RETURNING * INTO _floor;
    ELSIF abs(_now - _floor.checked_ms) < 1000 THEN
        RETURN;
    END IF;

    _writers = pending_writers();
    IF _writers && array_append(_floor.writers, 'prepared') THEN -- Any of the marked ones may be prepared by now.
        UPDATE pending_floors SET checked_ms = _now WHERE queue = _name;
        RETURN;
    END IF;

    _admitted_id = greatest(_admitted_id, _floor.marked_id);
    IF _writers = '{}' THEN
        _floor.marked_id = _admitted_id;
        _floor.marked_ms = _now;
    END IF;

    UPDATE pending_floors SET
        first_id = least(_floor.marked_id + 1, (
            SELECT id FROM pending WHERE queue = _name AND due_ms = 0 AND id >= _floor.first_id ORDER BY id LIMIT 1
        )),
        first_due_ms = least(greatest(_floor.marked_ms - 5000, 1), (
            SELECT due_ms FROM pending WHERE queue = _name AND due_ms >= _floor.first_due_ms AND due_ms <> 0
            ORDER BY due_ms LIMIT 1
        )),
        marked_id = _admitted_id, marked_ms = _now, writers = _writers, checked_ms = _now
    WHERE queue = _name;
END $$;

-- Deletes the floors of deleted queues, and those with a row below them, as after the clock was set back.
CREATE FUNCTION sweep_floors() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    DELETE FROM pending_floors WHERE queue = ANY (ARRAY(
        SELECT queue FROM pending_floors f
        WHERE (SELECT id FROM queues WHERE name = f.queue) IS NULL
        OR (SELECT min(id) FROM pending WHERE queue = f.queue AND due_ms = 0) < first_id
        OR (SELECT min(due_ms) FROM pending WHERE queue = f.queue AND due_ms <> 0) < first_due_ms
        FOR UPDATE SKIP LOCKED
    ));
END $$;

-- Appends the next pending messages that are committed and due, and returns whether there were any.
-- Whoever sends to a queue or reads it calls this first.
CREATE OR REPLACE FUNCTION admit(_name text) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _now bigint = now_ms();
    _queue queues;
    _floor record;
    _run record;
    _last_id bigint;
BEGIN
    IF (next_due(_name) <= _now) IS NOT true THEN
        RETURN false;
    END IF;

    SELECT * INTO _queue FROM queues WHERE name = _name FOR NO KEY UPDATE;
    _floor = floor_of(_name);

    FOR _run IN
        WITH due AS (
            (
                SELECT ctid, due_ms, id, length(body) AS size FROM pending
                WHERE queue = _queue.name AND due_ms = 0 AND id >= _floor.id ORDER BY id LIMIT 5000
            ) UNION ALL (
                SELECT ctid, due_ms, id, length(body) FROM pending
                WHERE queue = _queue.name AND due_ms BETWEEN _floor.due_ms AND _now AND due_ms <> 0
                ORDER BY due_ms, id LIMIT 5000
            )
        ), measured AS (
            SELECT ctid, sum(size) OVER (ORDER BY due_ms, id) - size AS bytes_before FROM due
            ORDER BY due_ms, id LIMIT 5000
        ), taken AS (
            DELETE FROM pending WHERE ctid = ANY (ARRAY(SELECT ctid FROM measured WHERE bytes_before < 16 << 20))
            RETURNING partition % _queue.partitions AS base, due_ms, id, pending AS message,
                CASE WHEN _queue.config ? 'compact' THEN 5 ELSE priority END AS priority
        )
        SELECT base, priority, max(id) AS last_id, array_agg(message ORDER BY due_ms, id) AS messages
        FROM taken GROUP BY base, priority
    LOOP
        PERFORM append(_queue, _run.base, _run.priority, _run.messages);
        _last_id = greatest(_last_id, _run.last_id);
    END LOOP;

    IF _last_id IS NULL THEN
        RETURN false;
    END IF;

    PERFORM raise_floor(_name, _last_id);
    RETURN true;
END $$;

-- The ms until a group may have a message, or a reader one at an offset; null if none is in sight.
-- It is 0 for a missing queue or group, so that their clients look and find that out.
CREATE OR REPLACE FUNCTION ready_in(_name text, _group_name text, _partition int = NULL, _offset bigint = NULL)
RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    _now bigint = now_ms();
    _due_ms bigint = next_due(_name);
    _group groups;
BEGIN
    IF _group_name IS NULL THEN
        PERFORM FROM queues JOIN partitions ON queue_id = id
        WHERE name = _name AND partition = _partition AND end_offset = _offset;
    ELSE
        SELECT * INTO _group FROM groups WHERE queue = _name AND name = _group_name;
    END IF;

    IF NOT FOUND THEN
        RETURN 0;
    END IF;

    IF _group.seen_ms < _now - 600000 THEN
        UPDATE groups SET seen_ms = _now WHERE id = _group.id;
    END IF;

    _due_ms = least(_due_ms, lanes_due(_group.id));
    SELECT least(_due_ms, min(CASE WHEN next_offset < end_offset THEN 0 ELSE due_ms END)) INTO _due_ms
    FROM progress WHERE group_id = _group.id;
    RETURN CASE WHEN _due_ms IS NOT NULL AND _group.paused IS NOT true
        THEN ceil(greatest(_due_ms, _group.last_turn_ms + 1000 / _group.rate_limit, _now)) - _now END;
END $$;

-- The queues among _names that need `clean`. Once a minute, one caller sweeps: it gets them among all queues.
CREATE OR REPLACE FUNCTION to_clean(_names text[]) RETURNS SETOF text LANGUAGE plpgsql AS $$
DECLARE
    _now bigint = now_ms();
BEGIN
    DELETE FROM deduplication_keys WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM deduplication_keys WHERE until_ms < _now LIMIT 50000 FOR UPDATE SKIP LOCKED
    ));
    UPDATE installation SET swept_ms = _now WHERE abs(_now - swept_ms) > 60000;
    IF FOUND THEN
        DELETE FROM senders WHERE sent_ms < _now - 3600000;
        PERFORM sweep_floors();
        _names = ARRAY(SELECT name FROM queues);
    END IF;

    RETURN QUERY SELECT name FROM queues q WHERE name = ANY (_names) AND (
        EXISTS (SELECT FROM partitions p WHERE queue_id = q.id
            AND CASE WHEN first_offset < end_offset THEN retained_from(q, p) > first_offset END)
        OR next_due(q.name) <= _now
        OR (SELECT min(seen_ms) FROM groups WHERE queue = q.name) < _now - 86400000
        OR old_tombstones(q) <> '{}'
    );
END $$;

PERFORM configure_entry_points('ready_in', 'to_clean');
