-- The job table, whose rules are in spec/job-table.md. A job is still a message, and its row is what is known of it.
-- Locks are taken in this order: queues by name, the group, deliveries, and then the rows of jobs.

-- The group that owns the rows of a queue.
CREATE TABLE job_queues (name text PRIMARY KEY, owner text NOT NULL, is_imported boolean NOT NULL DEFAULT false);

-- What is left to read of the jobs that were stored before their queue had an owner.
CREATE TABLE job_imports (
    queue text,
    step int,
    source text, -- the name of a queue, or null for the pending messages
    position jsonb NOT NULL DEFAULT '{}',
    PRIMARY KEY (queue, step)
);

CREATE TABLE job_rows (
    queue text COLLATE "C",
    id text COLLATE "C",
    task text COLLATE "C",
    state text COLLATE "C" NOT NULL DEFAULT 'waiting',
    since_ms bigint NOT NULL,
    enqueued_ms bigint NOT NULL DEFAULT 0,
    due_ms bigint,
    leased_until_ms bigint,
    keep_ms bigint NOT NULL DEFAULT 0,
    expires_ms bigint, -- null while it has a message, a step or a dead letter
    message_id text, -- null for a step that waits for earlier ones
    redrives int NOT NULL DEFAULT 0,
    attempt int NOT NULL DEFAULT 0,
    attempts jsonb NOT NULL DEFAULT '[]',
    has_open_attempt boolean NOT NULL DEFAULT false, -- then that is the last of them
    is_cancelled boolean NOT NULL DEFAULT false,
    is_awaited boolean NOT NULL DEFAULT false,
    call bytea,
    call_number bigint, -- from job_newest_calls, if debouncing has replaced the call
    checkpoint bytea,
    encoding text,
    value bytea, -- the progress or the result
    secrets jsonb,
    error text,
    moved_to text,
    letter_queue_id bigint,
    letter_partition int,
    letter_offset bigint,
    PRIMARY KEY (id, queue)
);

-- The conditions of these two keep other queries from using them. While the table is small, any index looks as good
-- to the planner as the primary key, and its plan would stay.
CREATE INDEX ON job_rows (queue, state, since_ms, id) WHERE since_ms >= 0;
CREATE INDEX ON job_rows (queue, task, state, since_ms, id) WHERE task IS NOT NULL;

CREATE INDEX ON job_rows (expires_ms) WHERE expires_ms IS NOT NULL;
CREATE INDEX ON job_rows (letter_queue_id, letter_partition, letter_offset) WHERE letter_queue_id IS NOT NULL;
CREATE INDEX ON job_rows (queue) WHERE is_cancelled AND state = 'running';

-- Unique keys have rows of their own, so that a worker's updates do not conflict with an application's transaction.
CREATE TABLE job_locks (
    queue text,
    digest text,
    job_id text COLLATE "C" NOT NULL,
    taken_ms bigint NOT NULL,
    PRIMARY KEY (queue, digest)
);
CREATE INDEX ON job_locks (job_id);

-- The calls with which debounced jobs were enqueued again, until they are moved into the rows of those jobs.
CREATE TABLE job_newest_calls (
    job_id text COLLATE "C",
    queue text COLLATE "C",
    number bigint GENERATED ALWAYS AS IDENTITY,
    due_ms bigint,
    call bytea NOT NULL,
    PRIMARY KEY (job_id, queue, number)
);

-- The rows of jobs, each with the newest call that the current transaction sees.
CREATE VIEW job_calls AS SELECT
    job.*, job.ctid AS row_id,
    coalesce(newest.call, job.call) AS newest_call, coalesce(newest.due_ms, job.due_ms) AS newest_due_ms
FROM job_rows job LEFT JOIN LATERAL (
    SELECT call, due_ms FROM job_newest_calls
    WHERE job_id = job.id AND queue = job.queue AND number > coalesce(call_number, 0) ORDER BY number DESC LIMIT 1
) newest ON true;

-- The plan of each group of steps, and the outcomes of its members.
CREATE TABLE job_group_entries (
    queue text,
    subject text,
    member int, -- -1 for the plan
    key text,
    number bigint GENERATED ALWAYS AS IDENTITY,
    body bytea NOT NULL,
    members_left int, -- only in the plan
    completed_by text, -- only in the plan
    PRIMARY KEY (queue, subject, member, key)
);

-- The leases that are in their last part. A renewal changes a delivery's visible_ms, and so ends that.
CREATE TABLE job_graces (
    group_id bigint,
    partition int,
    message_offset bigint,
    visible_ms bigint,
    PRIMARY KEY (group_id, partition, message_offset, visible_ms)
);

-- A record of spec/tasks.md.
CREATE TYPE job_report AS (
    state text, lasts float8, attempt int, redrives int, body text, error text, exception text, task text, worker text,
    secrets jsonb, moved_to text, enqueued_ms bigint, delay_ms bigint
);

-- What the fields of a message say about its job. A redriven one is only for the group in which it has failed.
CREATE TYPE job_identity AS (
    id text, task text, message_id text, redrives int, enqueued_ms bigint, only_for text, is_parked boolean
);

-- A running job whose worker has gone silent is no longer shown as running.
CREATE FUNCTION shown_state(_state text, _leased_until_ms bigint, _is_cancelled boolean, _now bigint) RETURNS text
LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN _state <> 'running' OR _leased_until_ms > _now THEN _state
        WHEN _is_cancelled THEN 'cancelled'
        ELSE 'retrying'
    END
$$;

CREATE FUNCTION is_live(_state text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT _state IN ('waiting', 'running', 'retrying')
$$;

CREATE FUNCTION is_kept(_expires_ms bigint, _now bigint) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce(_expires_ms > _now, true)
$$;

-- Parses JSON. PostgreSQL's text cannot hold NUL, so that becomes the four characters \x00.
CREATE FUNCTION parse_json(_text text) RETURNS jsonb LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN strpos(_text, E'\\u0000') = 0 THEN _text
        ELSE replace(replace(_text, E'\\\\', E'\\u005c'), E'\\u0000', E'\\\\x00')
    END::jsonb
$$;

-- Returns a body as text, with \x00 for NUL. One that is no UTF-8 is escaped.
CREATE FUNCTION body_as_text(_body bytea) RETURNS text LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF position(decode('00', 'hex') IN _body) > 0 THEN
        _body = decode(replace(regexp_replace(encode(_body, 'hex'), '..', E'\\& ', 'g'), '00 ', '5c783030'), 'hex');
    END IF;
    RETURN convert_from(_body, 'UTF8');
EXCEPTION WHEN data_exception THEN
    RETURN encode(_body, 'escape');
END $$;

-- Returns a body as JSON, or null if it is none.
CREATE FUNCTION body_as_json(_body bytea) RETURNS jsonb LANGUAGE plpgsql STABLE STRICT AS $$
BEGIN
    RETURN parse_json(convert_from(_body, 'UTF8'));
EXCEPTION WHEN data_exception OR program_limit_exceeded THEN
    RETURN NULL;
END $$;

-- Returns the number in a field that any sender may have written, or 0 unless it has 1 to _digits digits.
CREATE FUNCTION number_in(_text text, _digits int) RETURNS bigint LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN length(_text) BETWEEN 1 AND _digits
    AND ltrim(_text, '0123456789') = '' THEN _text::bigint ELSE 0 END
$$;

-- Every property is stored as text, and the field oms-types lists those that have another type.
CREATE FUNCTION is_text(_fields jsonb, _property text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce(strpos(',' || (_fields->>'oms-types'), ',' || _property || '='), 0) = 0
$$;

-- Returns no row for a message that is no job. Names are cut to what an index can hold.
CREATE FUNCTION identify_job(_fields json) RETURNS SETOF job_identity LANGUAGE sql STABLE ROWS 1 AS $$
    SELECT
        CASE WHEN parsed->>'task.id' <> '' AND is_text(parsed, 'task.id') THEN left(parsed->>'task.id', 255)
            ELSE left(parsed->>'oms-messageId', 255) END,
        left(parsed->>'task.name', 255),
        parsed->>'oms-messageId',
        (number_in(parsed->>'dead-letter.redrives', 9) + number_in(parsed->>'task.requeues', 9))::int,
        number_in(parsed->>'oms-bornTimestamp', 14),
        parsed->>'dead-letter.redriven-for',
        number_in(parsed->>'task.requeues', 9) % 2 = 1
    FROM (SELECT parse_json(_fields::text) WHERE strpos(_fields::text, '"task.name"') > 0 OFFSET 0) fields (parsed)
    WHERE parsed->>'task.name' <> 'oms.join' AND is_text(parsed, 'task.name') AND parsed ? 'oms-messageId'
$$;

PERFORM configure_entry_points('body_as_json');
