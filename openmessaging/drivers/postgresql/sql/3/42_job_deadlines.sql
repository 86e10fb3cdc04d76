-- Finds the jobs whose ttl has passed. Only a call with a ttl gets a row here. The row says when to look at its job,
-- and stays after the job's end until clean_jobs comes to it.

CREATE TABLE job_deadlines (
    queue text COLLATE "C",
    deadline_ms bigint,
    job_id text COLLATE "C",
    redrives int, -- a job that is retried by hand gets a higher number, and no row
    review_ms bigint NOT NULL, -- when clean_jobs next asks whether the job still needs it
    PRIMARY KEY (queue, deadline_ms, job_id, redrives)
);
CREATE INDEX ON job_deadlines (review_ms) WHERE review_ms > 0; -- The condition keeps queries by queue from using it.

-- Returns when the ttl of a call ends, or null if it has none. _due_ms applies unless the call has a due time.
CREATE FUNCTION deadline_of(_body bytea, _due_ms bigint) RETURNS bigint LANGUAGE plpgsql STABLE AS $$
DECLARE
    _call jsonb = body_as_json(_body);
BEGIN
    IF jsonb_typeof(_call->'ttl') IS DISTINCT FROM 'number' THEN
        RETURN NULL;
    END IF;

    _due_ms = coalesce(nullif(number_in(_call->>'due_ms', 18), 0), _due_ms);
    RETURN _due_ms + ceil(least(greatest((_call->>'ttl')::numeric, 0), 1e12) * 1000);
END $$;

CREATE FUNCTION add_deadline(_queue text, _id text, _redrives int, _deadline_ms bigint) RETURNS void
LANGUAGE plpgsql STRICT AS $$
BEGIN
    INSERT INTO job_deadlines
    VALUES (_queue, _deadline_ms, _id, _redrives, greatest(least(_deadline_ms, now_ms() + 60000), 1))
    ON CONFLICT DO NOTHING;
END $$;

ALTER FUNCTION index_calls RENAME TO add_job_rows;
CREATE FUNCTION index_calls(_name text, _rows pending[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM add_job_rows(_name, _rows);

    PERFORM add_deadline(
        _name, job.id, redrives, deadline_of(body, greatest(due_ms, coalesce(nullif(enqueued_ms, 0), now_ms())))
    )
    FROM (SELECT * FROM unnest(_rows) WHERE position('"ttl"' IN body) > 0 OFFSET 0) with_ttl, identify_job(fields) job
    WHERE NOT belongs_to_group(_name) AND NOT parse_json(fields::text) ? 'dead-letter.redrives';
END $$;

-- A debounced job expires by its newest call.
ALTER FUNCTION join_burst RENAME TO add_to_burst;
CREATE FUNCTION join_burst(_request jsonb, _holder text, _is_joined boolean) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _queue text = _request->>'queue';
    _call bytea = decode(_request->>'newest_call', 'base64');
BEGIN
    IF NOT add_to_burst(_request, _holder, _is_joined) THEN
        RETURN false;
    END IF;

    IF position('"ttl"' IN _call) > 0 THEN
        PERFORM add_deadline(_queue, _holder, redrives, deadline_of(_call, enqueued_ms))
        FROM job_rows WHERE queue = _queue AND id = _holder;
    END IF;
    RETURN true;
END $$;

-- Returns the job of a deadline, unless it has ended, was retried by hand, or has a later deadline by now.
CREATE FUNCTION job_of_deadline(_deadline job_deadlines) RETURNS TABLE (state text, leased_until_ms bigint)
LANGUAGE sql STABLE AS $$
    SELECT state, leased_until_ms
    FROM (SELECT * FROM job_calls WHERE queue = _deadline.queue AND id = _deadline.job_id LIMIT 1) job
    WHERE CASE WHEN is_live(state) AND message_id IS NOT NULL AND redrives = _deadline.redrives
        THEN deadline_of(newest_call, enqueued_ms) <= _deadline.deadline_ms END
$$;

-- See JobTable.expired. Beside side queues it finds none, since none could be withdrawn.
CREATE FUNCTION expired_jobs(_queue text, _limit int) RETURNS SETOF text LANGUAGE plpgsql AS $$
DECLARE
    _now bigint = now_ms();
BEGIN
    IF (route_of(_queue, (SELECT owner FROM job_queues WHERE name = _queue))).to_side_queues THEN
        RETURN;
    END IF;

    RETURN QUERY SELECT job_id COLLATE "default" FROM job_deadlines d, job_of_deadline(d)
    WHERE queue = _queue AND deadline_ms <= _now AND state <> 'running' AND coalesce(leased_until_ms, 0) <= _now
    ORDER BY deadline_ms LIMIT _limit;
END $$;

-- Deletes some deadlines that no job needs, and returns whether there may be more. The others are reviewed when they
-- pass, and otherwise once an hour.
CREATE FUNCTION sweep_deadlines(_limit int) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _now bigint = now_ms();
    _due tid[] = ARRAY(
        SELECT ctid FROM job_deadlines WHERE review_ms > 0 AND review_ms <= _now ORDER BY review_ms LIMIT _limit
        FOR UPDATE SKIP LOCKED
    );
BEGIN
    DELETE FROM job_deadlines d WHERE ctid = ANY (_due) AND (SELECT state FROM job_of_deadline(d)) IS NULL;

    UPDATE job_deadlines SET review_ms = least(_now + 3600000, CASE WHEN deadline_ms > _now THEN deadline_ms END)
    WHERE ctid = ANY (_due);
    RETURN cardinality(_due) = _limit;
END $$;

PERFORM configure_entry_points('expired_jobs');
