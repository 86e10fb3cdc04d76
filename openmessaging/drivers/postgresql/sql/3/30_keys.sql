-- The index by key of the queues at a state URL. It is a table of its own, since an index on `messages` would block
-- writes while it is built. It follows each partition from a cursor, so it also covers what was stored before it.

CREATE TABLE message_keys (
    queue_id bigint,
    message_offset bigint,
    partition int,
    key_hash bytea NOT NULL,
    subject_hash bytea, -- only for notes, of which only the newest of a key has a row, unless it is a deletion
    PRIMARY KEY (queue_id, partition, message_offset)
);
CREATE INDEX ON message_keys (key_hash, message_offset);
CREATE INDEX ON message_keys (subject_hash, message_offset) WHERE subject_hash IS NOT NULL;

-- A row changes only under its queue's lock. A missing one stands for offset 0.
CREATE TABLE key_cursors (
    queue_id bigint,
    next_offset bigint NOT NULL,
    partition int,
    PRIMARY KEY (queue_id, partition)
) WITH (fillfactor = 20);

CREATE FUNCTION has_key_index(_name text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT _name LIKE ANY ('{%.job-states.external,%.job-notes.external,%.job-cancellations.external}')
$$;

CREATE FUNCTION hash_in_partition(_queue_id bigint, _partition int, _text bytea) RETURNS bytea
LANGUAGE sql IMMUTABLE AS 'SELECT substr(hash_key(_queue_id, int4send(_partition) || _text), 1, 16)';

-- The part of a key before its last slash. A key may have NUL, which text can hold only in the escaped form.
CREATE FUNCTION subject_of(_key bytea) RETURNS bytea LANGUAGE sql IMMUTABLE AS $$
    SELECT decode(coalesce(substring(encode(_key, 'escape') FROM '^(.*)/'), ''), 'escape')
$$;

-- ---- following the queues -------------------------------------------------------------------------------------------

-- Indexes the next messages of a locked queue's partition, at most _limit.
CREATE FUNCTION index_keys(_queue queues, _partition int, _limit int) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _is_table boolean = _queue.name LIKE '%.job-notes.external';
    _next bigint = coalesce((
        SELECT next_offset FROM key_cursors WHERE queue_id = _queue.id AND partition = _partition
    ), 0);
    _message record;
BEGIN
    FOR _message IN
        SELECT message_offset, key, hash_in_partition(_queue.id, _partition, key) AS key_hash, length(body) AS size
        FROM messages WHERE queue_id = _queue.id AND partition = _partition AND message_offset >= _next
        ORDER BY message_offset LIMIT _limit
    LOOP
        _next = _message.message_offset + 1;
        _limit = _limit - 1;
        CONTINUE WHEN _message.key IS NULL;

        IF _is_table THEN
            DELETE FROM message_keys WHERE key_hash = _message.key_hash;
            CONTINUE WHEN _message.size = 0;
        END IF;

        INSERT INTO message_keys VALUES (
            _queue.id, _message.message_offset, _partition, _message.key_hash,
            CASE WHEN _is_table THEN hash_in_partition(_queue.id, _partition, subject_of(_message.key)) END
        );
    END LOOP;

    IF _limit > 0 THEN -- The last messages may have been deleted.
        SELECT end_offset INTO _next FROM partitions WHERE queue_id = _queue.id AND partition = _partition;
    END IF;
    INSERT INTO key_cursors VALUES (_queue.id, _next, _partition)
    ON CONFLICT (queue_id, partition) DO UPDATE SET next_offset = _next;
END $$;

-- Takes one step for a reader that has found an index behind its queue.
CREATE FUNCTION advance_key_index(_name text, _partition int) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _queue queues = lock_queue(_name);
BEGIN
    PERFORM admit(_name);
    PERFORM index_keys(_queue, _partition, 5000);
END $$;

CREATE OR REPLACE FUNCTION append(_queue queues, _base int, _priority int, _rows pending[]) RETURNS jsonb
LANGUAGE plpgsql AS $$
DECLARE
    _placement jsonb = append_messages(_queue, _base, _priority, _rows);
BEGIN
    IF NOT belongs_to_group(_queue.name) THEN
        IF _rows[1].id = 0 THEN -- Otherwise they were pending, and have their rows.
            PERFORM index_calls(_queue.name, _rows);
        END IF;
    ELSIF has_key_index(_queue.name) THEN
        PERFORM index_keys(_queue, (_placement->'partition')::int, cardinality(_rows) + 500);
    ELSE
        PERFORM index_group_queue(_queue, (_placement->'partition')::int, (_placement->'base_offset')::bigint);
    END IF;
    RETURN _placement;
END $$;

ALTER FUNCTION trim_messages RENAME TO trim_partition;
CREATE FUNCTION trim_messages(_name text, _partition int, _offset bigint) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    _queue queues;
    _first bigint;
BEGIN
    IF has_key_index(_name) THEN
        _queue = lock_queue(_name);
        SELECT first_offset INTO _first FROM partitions WHERE queue_id = _queue.id AND partition = _partition;
        DELETE FROM message_keys
        WHERE queue_id = _queue.id AND partition = _partition AND message_offset BETWEEN _first AND _offset - 1;
    END IF;

    PERFORM trim_tombstones(_name, _partition, _offset);
    RETURN trim_partition(_name, _partition, _offset);
END $$;

CREATE OR REPLACE FUNCTION delete_queue(_name text) RETURNS void LANGUAGE plpgsql SET lock_timeout = 1000 AS $$
DECLARE
    _queue queues = lock_queue(_name);
    _group_ids bigint[] = ARRAY(SELECT id FROM groups WHERE queue = _queue.name);
    _newest_workflow text;
BEGIN
    PERFORM drop_queue(_name);
    PERFORM forget_limits(id) FROM unnest(_group_ids) id;
    PERFORM forget_drops(_name, 0);
    DELETE FROM key_cursors WHERE queue_id = _queue.id;

    -- A purge keeps these for workflows that have ended.
    DELETE FROM job_group_entries WHERE queue = _name;
    DELETE FROM job_mark_counts WHERE queue = _name;
    WITH deleted AS (DELETE FROM job_marks WHERE queue = _name AND number >= 0 RETURNING key)
    SELECT max(substring(key FROM '^workflow:(?:watched/|purged/all\.)([^.]*)')) INTO _newest_workflow FROM deleted;

    -- Workflows that outlive the queue must not take the jobs that it has lost for done.
    IF _newest_workflow IS NOT NULL THEN
        PERFORM add_marks(_name, ARRAY['workflow:purged/all.' || _newest_workflow], _is_joined => false);
    END IF;
END $$;

-- ---- the rows that version 2 made of notes --------------------------------------------------------------------------

-- A note names its task. So version 2 took each note at a state URL for a job, and gave it a row that never expired.
CREATE OR REPLACE FUNCTION belongs_to_group(_name text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT _name LIKE ANY ('{%.dead-letter,%.job-states,%.job-notes,%.job-cancellations}') OR has_key_index(_name)
$$;

ALTER FUNCTION clean RENAME TO clean_messages;
CREATE FUNCTION clean(_name text) RETURNS boolean LANGUAGE plpgsql SET lock_timeout = 1000 AS $$
DECLARE
    _has_more boolean = clean_messages(_name);
BEGIN
    IF NOT has_key_index(_name) THEN
        RETURN _has_more;
    END IF;

    DELETE FROM job_rows WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM job_rows WHERE queue = _name AND since_ms >= 0 ORDER BY state, since_ms LIMIT 10000
    ));
    RETURN _has_more OR FOUND;
END $$;

-- ---- reading --------------------------------------------------------------------------------------------------------

-- Answers requests `[queue, partition, key, first offset, whether to list]`, all from one snapshot. Offsets commit in
-- order, and their rows of the index with them, so an answer never lacks a message that precedes one which it has.
--
-- Each request gets a row without an offset, followed by its messages or its keys. In that row, `outcome` is `missing`,
-- `behind`, or `current`, and `total` is the number of the queue's partitions, or of the keys of a listed subject.
-- A read has up to 1,001 messages, of which the last has no body if it belongs to the next page.
CREATE FUNCTION read_keys(_requests jsonb) RETURNS TABLE (
    message_offset bigint, stored_ms bigint, key bytea, fields json, body bytea, outcome text, total bigint
) LANGUAGE plpgsql STABLE AS $$
#variable_conflict use_column
DECLARE
    _request jsonb;
    _partition int;
    _start bigint;
    _queue_id bigint;
    _partitions bigint;
    _is_behind boolean;
    _hash bytea;
BEGIN
    FOR _request IN SELECT jsonb_array_elements(_requests) LOOP
        _partition = _request->1;
        _start = _request->3;

        SELECT q.id, q.partitions, end_offset > coalesce(next_offset, 0) INTO _queue_id, _partitions, _is_behind
        FROM queues q LEFT JOIN partitions p ON p.queue_id = q.id AND p.partition = _partition
        LEFT JOIN key_cursors c ON c.queue_id = q.id AND c.partition = _partition
        WHERE name = _request->>0;

        total = _partitions;
        outcome = CASE
            WHEN _is_behind IS NULL THEN 'missing'
            WHEN _is_behind OR next_due(_request->>0) = 0 THEN 'behind' -- A confirmed send may be pending.
            ELSE 'current'
        END;
        IF outcome <> 'current' THEN
            RETURN NEXT;
            CONTINUE;
        END IF;

        _hash = hash_in_partition(_queue_id, _partition, decode(_request->>2, 'base64'));
        IF (_request->4)::boolean THEN
            total = (SELECT count(*) FROM message_keys WHERE subject_hash = _hash);
            RETURN NEXT;
            RETURN QUERY SELECT k.message_offset, NULL::bigint, (
                SELECT key FROM messages m
                WHERE queue_id = _queue_id AND partition = _partition AND m.message_offset = k.message_offset
            ), NULL::json, NULL::bytea, NULL, NULL::bigint
            FROM message_keys k WHERE subject_hash = _hash AND k.message_offset >= _start
            ORDER BY k.message_offset LIMIT 1000;
            CONTINUE;
        END IF;

        RETURN NEXT;
        RETURN QUERY SELECT message_offset, stored_ms, key, fields,
            CASE WHEN place <= 1000 AND bytes_before < 4 << 20 THEN body END, NULL, NULL::bigint
        FROM (
            SELECT m.*, row_number() OVER in_order AS place,
                sum(length(body)) OVER in_order - length(body) AS bytes_before
            FROM message_keys k, LATERAL (
                SELECT * FROM messages
                WHERE queue_id = _queue_id AND partition = _partition AND message_offset = k.message_offset LIMIT 1
            ) m
            WHERE k.key_hash = _hash AND k.message_offset >= _start
            WINDOW in_order AS (ORDER BY k.message_offset ROWS UNBOUNDED PRECEDING)
            ORDER BY k.message_offset LIMIT 1001
        ) page;
    END LOOP;
END $$;

PERFORM configure_entry_points('advance_key_index', 'clean', 'delete_queue', 'read_keys');
