-- The marks of workflows: notes that are only a key, and that are listed and counted by their subject.

CREATE TABLE job_marks (
    queue text COLLATE "C",
    key text COLLATE "C",
    subject text COLLATE "C" NOT NULL,
    number bigint GENERATED ALWAYS AS IDENTITY,
    PRIMARY KEY (key, queue)
);
-- The condition keeps queries by key from using this index.
CREATE INDEX ON job_marks (queue, subject, number) WHERE number >= 0;

-- A subject's total is the sum of its rows. A writer merges those that nobody has locked, or else adds one. So no
-- writer waits for another, and a subject has about as many rows as it has writers at once.
CREATE TABLE job_mark_counts (
    queue text COLLATE "C",
    subject text COLLATE "C",
    number bigint GENERATED ALWAYS AS IDENTITY,
    count bigint NOT NULL,
    is_negative boolean NOT NULL, -- then the rows may add up to 0; an index on `count` would slow every update
    PRIMARY KEY (queue, subject, number)
) WITH (fillfactor = 50);
CREATE INDEX ON job_mark_counts (is_negative) WHERE is_negative;

CREATE FUNCTION subject_of_mark(_key text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT left(_key, -strpos(reverse(_key), '/'))
$$;

-- Changes the total of a subject. An application's transaction only adds a row.
CREATE FUNCTION count_marks(_queue text, _subject text, _change bigint, _is_joined boolean) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    _rows tid[];
    _count bigint = _change;
BEGIN
    IF _subject = 'workflow:watched' THEN -- All workflows share it, and nobody needs its total.
        RETURN;
    END IF;

    IF NOT _is_joined THEN
        SELECT array_agg(ctid), _change + coalesce(sum(count), 0) INTO _rows, _count FROM (
            SELECT ctid, count FROM job_mark_counts WHERE queue = _queue AND subject = _subject FOR UPDATE SKIP LOCKED
        ) unlocked;
    END IF;

    IF _count = 0 THEN
        DELETE FROM job_mark_counts WHERE ctid = ANY (_rows);
    ELSIF _rows IS NULL THEN
        INSERT INTO job_mark_counts (queue, subject, count, is_negative) VALUES (_queue, _subject, _count, _count < 0);
    ELSE
        UPDATE job_mark_counts SET count = _count, is_negative = _count < 0 WHERE ctid = _rows[1];
        DELETE FROM job_mark_counts WHERE ctid = ANY (_rows[2:]);
    END IF;
END $$;

-- Takes the lock under which update_jobs stores the entries of groups.
CREATE FUNCTION lock_groups_of_steps() RETURNS void LANGUAGE sql AS $$
    SELECT pg_advisory_xact_lock(hashtext('openmessaging groups'), hashtext(current_schema))
$$;

CREATE FUNCTION add_marks(_queue text, _keys text[], _is_joined boolean) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _added record;
BEGIN
    -- Repairs must get their numbers in the order of their commits.
    IF NOT _is_joined AND EXISTS (SELECT FROM unnest(_keys) key WHERE key LIKE '%.repairs/%') THEN
        PERFORM lock_groups_of_steps();
    END IF;

    FOR _added IN
        WITH added AS (
            INSERT INTO job_marks (queue, key, subject) SELECT _queue, key, subject_of_mark(key) FROM unnest(_keys) key
            ON CONFLICT DO NOTHING RETURNING subject
        )
        SELECT subject, count(*) FROM added GROUP BY subject
    LOOP
        PERFORM count_marks(_queue, _added.subject, _added.count, _is_joined);
    END LOOP;
END $$;

CREATE FUNCTION delete_marks(_queue text, _keys text[], _is_joined boolean) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _deleted record;
BEGIN
    FOR _deleted IN
        WITH deleted AS (DELETE FROM job_marks WHERE key = ANY (_keys) AND queue = _queue RETURNING subject)
        SELECT subject, count(*) FROM deleted GROUP BY subject
    LOOP
        PERFORM count_marks(_queue, _deleted.subject, -_deleted.count, _is_joined);
    END LOOP;
END $$;

-- Merges the counts that writers have left because they overlapped, and deletes those of subjects without marks.
CREATE FUNCTION sweep_mark_counts(_limit int) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _queue text;
    _subject text;
BEGIN
    FOR _queue, _subject IN SELECT queue, subject FROM job_mark_counts WHERE is_negative LIMIT _limit LOOP
        PERFORM count_marks(_queue, _subject, 0, false);

        -- Only a purge that has overlapped a writer leaves such a row.
        DELETE FROM job_mark_counts WHERE ctid = ANY (ARRAY(
            SELECT ctid FROM job_mark_counts WHERE queue = _queue AND subject = _subject FOR UPDATE SKIP LOCKED
        )) AND (SELECT min(number) FROM job_marks WHERE queue = _queue AND subject = _subject AND number >= 0) IS NULL;
    END LOOP;
END $$;

-- Marks also arrive one at a time, through the side queue of notes.
ALTER FUNCTION apply_note RENAME TO apply_job_note;
CREATE FUNCTION apply_note(_queue text, _key text, _task text, _body bytea, _at bigint) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF _key NOT LIKE 'workflow:%' THEN
        PERFORM apply_job_note(_queue, _key, _task, _body, _at);
    ELSIF _body = '' THEN
        PERFORM delete_marks(_queue, ARRAY[_key], false);
    ELSE
        PERFORM add_marks(_queue, ARRAY[_key], false);
    END IF;
END $$;

-- Stores or deletes notes. The marks of a queue share one statement, since a workflow begins with one for each job.
CREATE FUNCTION store_notes(_notes jsonb, _group text, _is_joined boolean, _are_deleted boolean) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    _queue text;
    _keys text[];
    _route job_route;
    _with_side_queues text[] = '{}';
BEGIN
    FOR _queue, _keys IN
        SELECT note->>'queue', array_agg(note->>'key') FROM jsonb_array_elements(_notes) note
        WHERE note->>'key' LIKE 'workflow:%' GROUP BY 1
    LOOP
        _route = route_of(_queue, _group);
        IF _route.to_rows AND _are_deleted THEN
            PERFORM delete_marks(_queue, _keys, _is_joined);
        ELSIF _route.to_rows THEN
            PERFORM add_marks(_queue, _keys, _is_joined);
        END IF;

        IF _route.to_side_queues THEN
            _with_side_queues = _with_side_queues || _queue;
        END IF;
    END LOOP;

    PERFORM store_note(note, _group, _is_joined) FROM jsonb_array_elements(_notes) note
    WHERE note->>'key' NOT LIKE 'workflow:%' OR note->>'queue' = ANY (_with_side_queues);
END $$;

-- _route is that of _queue, which a worker looks up once for all its outcomes. Both may be null.
CREATE OR REPLACE FUNCTION store_writes(
    _writes jsonb, _group text, _is_joined boolean, _queue text = NULL, _route job_route = NULL
) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF _writes ? 'notes' THEN
        PERFORM store_notes(_writes->'notes', _group, _is_joined, _are_deleted => false);
    END IF;

    IF _writes ? 'batches' THEN
        PERFORM store_batch(batch, _is_joined) FROM jsonb_array_elements(_writes->'batches') batch;
    END IF;

    IF _writes ? 'records' THEN
        PERFORM store_record(
            record, _group, CASE record->>'queue' WHEN _queue THEN _route ELSE route_of(record->>'queue', _group) END,
            _is_joined
        ) FROM jsonb_array_elements(_writes->'records') record;
    END IF;

    IF _writes ? 'deleted_notes' THEN
        PERFORM store_notes(_writes->'deleted_notes', _group, _is_joined, _are_deleted => true);
    END IF;
END $$;

-- See JobTable.notes. The first row has no key, and the subject's total in place of a number.
CREATE FUNCTION list_notes(_queue text, _subject text, _after bigint) RETURNS TABLE (key text, number bigint)
LANGUAGE plpgsql STABLE AS $$
#variable_conflict use_column
BEGIN
    IF _subject LIKE 'group:%' THEN
        RETURN QUERY SELECT NULL, count(*) FROM job_group_entries WHERE queue = _queue AND subject = _subject;
        RETURN QUERY SELECT key, number FROM job_group_entries
        WHERE queue = _queue AND subject = _subject AND _after < 1::bigint << 53 LIMIT 1000;
        RETURN;
    END IF;

    RETURN QUERY SELECT NULL, greatest(sum(count), 0)::bigint FROM job_mark_counts
    WHERE queue = _queue AND subject = _subject;
    RETURN QUERY SELECT key COLLATE "default", number FROM job_marks
    WHERE queue = _queue AND subject = _subject AND number >= 0 AND number > _after ORDER BY number LIMIT 1000;
END $$;

PERFORM configure_entry_points('list_notes');
