-- The view and the function that applications may use. Everything else in the schema can change with any version.

CREATE VIEW jobs AS SELECT
    id,
    regexp_replace(queue, '^default://', '') AS queue,
    task,
    shown_state(state, leased_until_ms, is_cancelled, now_ms) AS state,
    CASE state WHEN 'waiting' THEN greatest(attempt - 1, 0) ELSE attempt END AS attempt,
    (SELECT coalesce(c->'args', '[]') FROM body_as_json(newest_call) c WHERE NOT c @? '$.secret_args.*[*]') AS args,
    (SELECT coalesce(c->'kwargs', '{}') FROM body_as_json(newest_call) c WHERE NOT c @? '$.secret_kwargs.*[*]')
        AS kwargs,
    CASE WHEN state = 'running' THEN
        CASE encoding WHEN 'text' THEN to_jsonb(body_as_text(value)) ELSE body_as_json(value) END
    END AS progress,
    CASE WHEN state = 'done' AND secrets IS NULL THEN body_as_json(value) END AS result,
    error,
    attempts->-1->>'worker' AS worker,
    to_timestamp(nullif(enqueued_ms, 0) / 1000.0) AS enqueued_at,
    to_timestamp(newest_due_ms / 1000.0) AS due_at,
    to_timestamp((attempts->-1->'started_ms')::bigint / 1000.0) AS started_at,
    CASE WHEN NOT is_live(state) THEN to_timestamp(since_ms / 1000.0) END AS ended_at,
    attempts
FROM job_calls, (SELECT (date_part('epoch', statement_timestamp()) * 1000)::bigint) clock (now_ms)
WHERE state <> 'unknown' AND is_kept(expires_ms, now_ms);

COMMENT ON VIEW jobs IS 'One row for each job. Arguments and results that hold secrets are null.';

CREATE FUNCTION check_argument(_is_valid boolean, _name text, _expected text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF _is_valid IS NOT true THEN
        RAISE invalid_parameter_value USING MESSAGE = format('the %s of a job must be %s', _name, _expected);
    END IF;
END $$;

CREATE FUNCTION enqueue(
    task text, args jsonb = '[]', kwargs jsonb = '{}', queue text = 'tasks', delay interval = NULL, priority int = NULL,
    unique_key text = NULL, job_id text = NULL, limit_key text = NULL
) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    _now bigint = now_ms();
    _queue text = CASE WHEN queue LIKE '%://%' THEN queue ELSE 'default://' || queue END;
    _message_id text = lpad(to_hex(_now), 12, '0') || left(encode(sha256(uuid_send(gen_random_uuid())), 'hex'), 20);
    _id text = coalesce(job_id, _message_id);
    _delay_ms bigint = nullif(greatest(round(date_part('epoch', delay) * 1000), 0), 0);
    _task_and_key text = '[' || to_json(task) || ',' || to_json(unique_key) || ']';
    _digest text = left(encode(sha256(convert_to(_task_and_key, 'UTF8')), 'hex'), 32);
    _lock text = 'unique:' || _digest || '/' || _id;
    _call bytea;
    _fields jsonb;
    _message jsonb;
    _batch jsonb;
    _conflict jsonb;
BEGIN
    PERFORM check_argument(length(task) BETWEEN 1 AND 255 AND task NOT LIKE 'oms.%', 'task', 'the name of a task');
    PERFORM check_argument(jsonb_typeof(args) = 'array', 'args', 'a JSON array, such as jsonb_build_array(NEW.id)');
    PERFORM check_argument(jsonb_typeof(kwargs) = 'object', 'kwargs', 'a JSON object');
    PERFORM check_argument(
        _queue ~ '^[^:/]+://[^[:cntrl:]/]+$' AND length(queue) <= 255, 'queue', 'the name of a queue'
    );
    PERFORM check_argument(
        queue NOT LIKE '%://%'
        OR split_part(queue, '://', 1) IN (SELECT name FROM namespaces), 'queue', 'in a namespace that exists'
    );
    PERFORM check_argument(delay IS NULL OR delay <= '100 years', 'delay', 'at most 100 years');
    PERFORM check_argument(priority IS NULL OR priority BETWEEN 1 AND 10, 'priority', 'from 1 to 10');
    PERFORM check_argument(
        _id ~ '^[A-Za-z0-9_][A-Za-z0-9_.:@=+-]*$'
        AND length(_id) <= 128, 'job_id', 'up to 128 letters, digits and _.:@=+-'
    );
    PERFORM check_argument(limit_key IS NULL OR is_limit_key(limit_key), 'limit_key', '1 to 128 printable characters');

    _call = convert_to((jsonb_build_object('args', args, 'kwargs', kwargs) || jsonb_strip_nulls(jsonb_build_object(
        'due_ms', _now + _delay_ms, 'notes', CASE WHEN _lock IS NOT NULL THEN ARRAY[_lock] END, 'key', limit_key
    )))::text, 'UTF8');
    PERFORM check_argument(length(_call) <= 16 << 20, 'arguments', 'at most 16 MiB');

    _fields = jsonb_strip_nulls(jsonb_build_object(
        'task.name', task, 'task.id', job_id, 'oms-messageId', _message_id, 'oms-bornTimestamp', _now::text,
        'oms-priority', priority::text, 'oms-delayTime', _delay_ms::text, 'task.key', limit_key
    ));
    _message = jsonb_build_array(
        NULL, _fields::text, encode(_call, 'base64'), _now + _delay_ms, CASE WHEN _delay_ms > 0 THEN _message_id END
    );
    _batch = jsonb_build_object(
        'queue', _queue, 'create', 1, 'priority', coalesce(priority, 5), 'messages', ARRAY[_message]
    );

    _conflict = store_request(jsonb_strip_nulls(jsonb_build_object(
        'queue', _queue,
        'group', coalesce((SELECT owner FROM job_queues WHERE name = _queue), 'default'),
        'ids', CASE WHEN job_id IS NOT NULL THEN jsonb_build_object(_id, _queue) END,
        'id_queues', ARRAY[_queue],
        'unique', CASE WHEN _lock IS NOT NULL THEN ARRAY[_digest, _id] END,
        'writes', jsonb_build_object(
            'batches', ARRAY[_batch],
            'notes', CASE WHEN _lock IS NOT NULL THEN
                ARRAY[jsonb_build_object('queue', _queue, 'key', _lock, 'body', encode('{}', 'base64'))]
            END
        )
    )), true);

    IF _conflict ? 'reason' THEN
        PERFORM refuse(1418, _conflict->>'reason', _conflict->>'next_step');
    ELSIF _conflict ? 'state' THEN
        RAISE unique_violation USING
            MESSAGE = format('there is a job %s, which is %s', _id, _conflict->>'state'),
            HINT = 'Choose another id. To enqueue a job only while no such job waits or runs, use unique_key';
    END IF;
    RETURN coalesce(_conflict->>'job_id', _id);
END $$;

COMMENT ON FUNCTION enqueue IS 'Enqueues a job in the current transaction, and returns its id.';

PERFORM configure_entry_points('enqueue');
