-- The limits of tasks, whose rules are in spec/job-limits.md.

CREATE TABLE job_limits (
    group_id bigint,
    task text,
    by_key boolean NOT NULL,
    concurrency bigint NOT NULL,
    starts bigint NOT NULL,
    period_ms bigint NOT NULL,
    PRIMARY KEY (group_id, task)
);

-- See JobSource.declare_limits.
CREATE FUNCTION declare_limits(_name text, _group_name text, _limits jsonb) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    _group groups = lock_group(_name, _group_name);
BEGIN
    DELETE FROM job_limits WHERE group_id = _group.id AND _limits ? task;
    INSERT INTO job_limits SELECT _group.id, key, by_key, concurrency, starts, period_ms
    FROM jsonb_each(jsonb_strip_nulls(_limits)), jsonb_populate_record(NULL::job_limits, value);
    RETURN _group.id;
END $$;

-- See JobTable.limit_usage.
CREATE FUNCTION limit_usage(_queue text, _task text, _key text) RETURNS jsonb LANGUAGE plpgsql AS $$
BEGIN
    RETURN jsonb_build_object('limit', l) FROM job_queues q, groups g JOIN job_limits l ON group_id = g.id
    WHERE q.name = _queue AND g.queue = _queue AND g.name = q.owner AND task = _task;
END $$;

PERFORM configure_entry_points('declare_limits', 'limit_usage');
