-- What a job's history shows of runs that do not count, and of deliveries in which no run began.

-- Returns the attempt of a job's row, less a delivery that has only ended the job. The history has no entry for that.
-- It may lack others too if the job is known only from its dead letter, without a record that has set keep_ms.
-- A last entry with is_uncounted was interrupted, or is from before the job's attempts began again.
CREATE FUNCTION begun_attempt(_state text, _attempt int, _attempts jsonb, _keep_ms bigint) RETURNS int
LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN _state NOT IN ('failed', 'cancelled') THEN _attempt
        WHEN _attempt = (_attempts->-1->>'number')::int AND NOT _attempts->-1 ? 'is_uncounted' THEN _attempt
        WHEN _state = 'failed' AND _attempts = '[]' AND _keep_ms = 0 THEN _attempt
        ELSE greatest(_attempt - 1, 0)
    END
$$;

-- The attempts of a job that is sent again are numbered from 1 again.
ALTER FUNCTION apply_call RENAME TO store_call;
CREATE FUNCTION apply_call(_queue text, _job job_identity, _call bytea, _due_ms bigint, _at bigint) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM store_call(_queue, _job, _call, _due_ms, _at);
    IF _job.redrives > 0 THEN
        UPDATE job_rows SET attempts = with_ending(attempts, '{"is_uncounted": true}')
        WHERE queue = _queue AND id = _job.id AND attempt = 0 AND attempts <> '[]';
    END IF;
END $$;

-- Returns a StoredJob without its history, a long call and a long value.
CREATE OR REPLACE FUNCTION summarize_job(_queue text, _id text, _now bigint, _with_call boolean = false) RETURNS jsonb
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN jsonb_strip_nulls(jsonb_build_object(
        'id', id, 'state', shown_state(state, leased_until_ms, is_cancelled, _now), 'since_ms', since_ms, 'task', task,
        'attempt', begun_attempt(state, attempt, attempts, keep_ms), 'worker', attempts->-1->'worker',
        'started_ms', CASE WHEN has_open_attempt THEN attempts->-1->'started_ms' END,
        'enqueued_ms', enqueued_ms, 'due_ms', due_ms, 'encoding', encoding,
        'value', CASE WHEN state = 'running'
        AND length(value) <= 200 THEN translate(encode(value, 'base64'), E'\n', '') END,
        'secrets', secrets, 'error', error, 'moved_to', moved_to,
        'delay_ms', CASE
            WHEN state <> 'waiting' THEN attempts->-1->'delay_ms'
            WHEN attempt > 0 THEN to_jsonb(postponed_until(_queue, _id) - since_ms)
        END,
        'run_ms', (attempts->-1->>'ended_ms')::bigint - (attempts->-1->>'started_ms')::bigint,
        'call', CASE WHEN _with_call AND length(call) <= 8192 THEN translate(encode(call, 'base64'), E'\n', '') END
    )) FROM job_rows WHERE queue = _queue AND id = _id;
END $$;

-- Applies the fields of a `waiting` record that version 2 does not know. This precedes the rest of the record.
CREATE FUNCTION apply_pause(_queue text, _id text, _report jsonb, _at bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _interrupted CONSTANT text = 'its worker was shut down before it ended'; -- as in model/jobs/types.py
BEGIN
    IF _report->'interrupted' = 'true' THEN
        UPDATE job_rows SET
            attempts = with_ending(
                attempts, jsonb_build_object('ended_ms', _at, 'error', _interrupted, 'is_uncounted', true)
            ),
            has_open_attempt = false
        WHERE queue = _queue AND id = _id AND has_open_attempt AND attempts->-1->'number' = _report->'attempt';
    END IF;

    IF _report ? 'delay_ms' THEN
        UPDATE job_waits SET is_postponed = true WHERE job_id = _id AND group_id = owner_id(_queue);
    END IF;
END $$;

CREATE OR REPLACE FUNCTION store_record(_record jsonb, _group text, _route job_route, _is_joined boolean) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    _queue text = _record->>'queue';
    _id text = _record->>'id';
    _fields jsonb = parse_json(_record->>'report');
    _report job_report = jsonb_populate_record(NULL::job_report, _fields);
    _body bytea = decode(_record->>'body', 'base64');
BEGIN
    IF _route.to_rows THEN
        IF _report.state = 'waiting' THEN
            PERFORM apply_pause(_queue, _id, _fields, now_ms());
        END IF;
        PERFORM apply_record(_queue, _id, _report, _body, now_ms());
        IF _fields ? 'has_call' THEN
            UPDATE job_rows SET call = _body WHERE queue = _queue AND id = _id AND call IS NULL;
        END IF;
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

-- A worker that emulates the job store sends such records through the side queue of states.
ALTER FUNCTION apply_side_message RENAME TO apply_side_change;
CREATE FUNCTION apply_side_message(_queue text, _source text, _message messages) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _fields jsonb = parse_json(_message.fields::text);
BEGIN
    IF _source LIKE '%.job-states' AND NOT _fields ? 'job.copy' THEN
        PERFORM apply_pause(_queue, body_as_text(_message.key), report, _message.stored_ms)
        FROM body_as_json(convert_to(_fields->>'job', 'UTF8')) report WHERE report->>'state' = 'waiting';
    END IF;
    PERFORM apply_side_change(_queue, _source, _message);
END $$;
