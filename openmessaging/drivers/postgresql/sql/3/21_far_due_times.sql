-- 0.5.0 could store any due time. The view shows none after 9999-12-31, because a later one would fail a whole query,
-- in the client or in PostgreSQL itself.

CREATE OR REPLACE VIEW jobs AS SELECT
    id,
    regexp_replace(queue, '^default://', '') AS queue,
    task,
    shown_state(state, leased_until_ms, is_cancelled, now_ms) AS state,
    CASE state WHEN 'waiting' THEN greatest(attempt - 1, 0) ELSE begun_attempt(state, attempt, attempts, keep_ms) END
        AS attempt,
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
    CASE WHEN newest_due_ms IS NOT NULL THEN to_timestamp(least(newest_due_ms / 1000.0, 253402214400)) END AS due_at,
    to_timestamp((attempts->-1->'started_ms')::bigint / 1000.0) AS started_at,
    CASE WHEN NOT is_live(state) THEN to_timestamp(since_ms / 1000.0) END AS ended_at,
    attempts
FROM job_calls, (SELECT (date_part('epoch', statement_timestamp()) * 1000)::bigint) clock (now_ms)
WHERE state <> 'unknown' AND is_kept(expires_ms, now_ms);
