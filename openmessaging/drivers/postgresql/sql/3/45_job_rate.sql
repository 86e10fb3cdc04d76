-- A queue's rate counts only calls of tasks, so a claim that calls none gives its turn back.

-- The newest claim of each group with a rate. Only that one can give turns back: an earlier turn, used now, would come
-- too close to the calls that have begun since.
CREATE TABLE job_last_claims (group_id bigint PRIMARY KEY, token bigint NOT NULL) WITH (fillfactor = 20);

-- Takes back all that a lease has spent of the rates of its lane and its group. The group is locked.
ALTER FUNCTION refund_start RENAME TO refund_lane_start;
CREATE FUNCTION refund_start(_group groups, _partition int, _offset bigint, _token bigint) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM refund_lane_start(_group, _partition, _offset, _token);

    UPDATE groups SET last_turn_ms = last_turn_ms - 1000 / rate_limit WHERE id = _group.id AND rate_limit IS NOT NULL
    AND _token = (SELECT token FROM job_last_claims WHERE group_id = _group.id);
    IF FOUND THEN
        PERFORM pg_notify(current_schema, _group.queue);
    END IF;
END $$;
