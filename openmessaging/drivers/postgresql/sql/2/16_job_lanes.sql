-- The lanes of spec/job-limits.md: their tables, and when each is open.
--
-- In a group with limits, a claim first gives every due message a delivery that is neither visible nor leased, and an
-- entry in its lane. So statistics and retention treat it as any message that is not acknowledged.
-- The lock on the group guards these tables. Only the end of a lease does without it, through job_freed_places.

CREATE TABLE job_limits (
    group_id bigint,
    task text,
    by_key boolean NOT NULL,
    concurrency bigint NOT NULL,
    starts bigint NOT NULL,
    period_ms bigint NOT NULL,
    PRIMARY KEY (group_id, task)
);

-- The groups that have limits, or have had some since their lanes were last empty.
CREATE TABLE job_limited_groups (
    group_id bigint PRIMARY KEY,
    review_partition int, -- the entries after this place were made under other limits; null if there are none
    review_offset bigint,
    steps_behind int NOT NULL DEFAULT 0 -- how many claims in a row have left messages unsorted
);

-- The jobs that wait. Those without a limit share one lane here, which has no task and never a turn.
CREATE TABLE job_lane_entries (
    group_id bigint,
    message_offset bigint,
    partition int,
    priority int NOT NULL,
    lane bytea NOT NULL,
    sort_key bigint[] NOT NULL, -- the message's time, offset and partition
    PRIMARY KEY (group_id, partition, message_offset)
);
CREATE INDEX ON job_lane_entries (lane, priority, sort_key);

-- A lane has a row for each priority in which it has entries.
CREATE TABLE job_lanes (
    lane bytea,
    priority int,
    group_id bigint NOT NULL,
    task text,
    first_key bigint[] NOT NULL, -- no entry is before this, so a scan need not pass the dead ones
    turn bigint[], -- when it opens or has opened, and a number from job_turns; null while it has no free place
    PRIMARY KEY (lane, priority)
);
CREATE INDEX ON job_lanes (group_id, priority, turn) WHERE turn IS NOT NULL;
CREATE SEQUENCE job_turns;

-- Where each priority is in the round of its lanes.
CREATE TABLE job_rounds (
    group_id bigint,
    priority int,
    first_turn bigint[] NOT NULL DEFAULT '{0}', -- no turn is before this
    is_unlimited_next boolean NOT NULL DEFAULT false,
    served_ms bigint NOT NULL DEFAULT 0,
    PRIMARY KEY (group_id, priority)
) WITH (fillfactor = 20);

-- The leases of jobs with a limit. They are counted whenever that is needed, so there is no counter to drift.
CREATE TABLE job_places (
    group_id bigint,
    message_offset bigint,
    token bigint NOT NULL,
    bucket_ms bigint, -- of its row in job_starts
    partition int,
    lane bytea NOT NULL,
    PRIMARY KEY (group_id, partition, message_offset)
);
CREATE INDEX ON job_places (lane);

-- The lanes in which a lease has ended since the group's last claim.
CREATE TABLE job_freed_places (
    group_id bigint,
    number bigint GENERATED ALWAYS AS IDENTITY,
    lane bytea NOT NULL,
    PRIMARY KEY (group_id, number)
);

-- The starts that count against a rate, in buckets.
CREATE TABLE job_starts (
    lane bytea,
    bucket_ms bigint, -- one period after the bucket's end
    until_ms bigint NOT NULL, -- one period after its last start; not indexed, since every start changes it
    count int NOT NULL,
    PRIMARY KEY (lane, bucket_ms)
);
CREATE INDEX ON job_starts (bucket_ms) WHERE bucket_ms > 0; -- The condition keeps queries by lane from using it.

CREATE FUNCTION has_lanes(_group_id bigint) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN EXISTS (SELECT FROM job_limited_groups WHERE group_id = _group_id);
END $$;

CREATE FUNCTION unlimited_lane(_group_id bigint) RETURNS bytea LANGUAGE sql IMMUTABLE AS 'SELECT int8send(_group_id)';

CREATE FUNCTION is_limit_key(_key text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT length(_key) BETWEEN 1 AND 128 AND _key !~ E'[\\u0001-\\u001f\\u007f-\\u009f]'
$$;

CREATE FUNCTION lane_of_key(_limit job_limits, _key text) RETURNS bytea LANGUAGE sql STABLE AS $$
    SELECT substr(hash_key(
        _limit.group_id, convert_to(_limit.task || E'\n' || CASE WHEN _limit.by_key THEN _key ELSE '' END, 'UTF8')
    ), 1, 16)
$$;

-- Returns no row for a message to which no limit applies.
CREATE FUNCTION lane_of_message(_group_id bigint, _fields json) RETURNS TABLE (lane bytea, task text)
LANGUAGE sql STABLE ROWS 1 AS $$
    SELECT lane_of_key(declared, parsed->>'task.key'), (declared).task
    FROM (SELECT parse_json(_fields::text) OFFSET 0) fields (parsed), LATERAL (
        SELECT l FROM job_limits l WHERE group_id = _group_id AND task = left(parsed->>'task.name', 255) LIMIT 1
    ) limits (declared)
    WHERE NOT (declared).by_key OR is_text(parsed, 'task.key') AND is_limit_key(parsed->>'task.key')
$$;

-- Returns when a lane's rate allows another start, or null if it does now.
CREATE FUNCTION next_start(_lane bytea, _limit job_limits, _now bigint) RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
    IF _limit.starts = 0 THEN
        RETURN NULL;
    END IF;

    RETURN max(until_ms) FROM (
        SELECT until_ms, sum(count) OVER (ORDER BY until_ms DESC) AS counted FROM job_starts
        WHERE lane = _lane AND bucket_ms > _now AND until_ms > _now
    ) newest_first WHERE counted >= _limit.starts;
END $$;

-- Gives a lane the turn that its places and starts allow. One that stays open keeps its turn, except in the priority
-- that was just served. Whatever changes a lane's limit, places or starts is followed by this.
CREATE FUNCTION schedule_lane(_lane bytea, _served_priority int = NULL) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _now bigint = now_ms();
    _limit job_limits;
    _opens_ms bigint;
BEGIN
    SELECT l.* INTO _limit FROM (SELECT group_id, task FROM job_lanes WHERE lane = _lane LIMIT 1) waiting, LATERAL (
        SELECT * FROM job_limits WHERE group_id = waiting.group_id AND task = waiting.task LIMIT 1
    ) l;
    IF NOT FOUND THEN
        RETURN;
    END IF;

    IF _limit.concurrency > 0 AND _limit.concurrency <= (SELECT count(*) FROM job_places WHERE lane = _lane) THEN
        UPDATE job_lanes SET turn = NULL WHERE lane = _lane AND turn[1] >= 0;
        RETURN;
    END IF;

    _opens_ms = coalesce(next_start(_lane, _limit, _now), _now);
    UPDATE job_lanes SET turn = ARRAY[_opens_ms, nextval('job_turns')]
    WHERE lane = _lane AND (turn IS NULL OR greatest(turn[1], _now) <> _opens_ms OR priority = _served_priority);

    -- This only finds a row after the clock was set back.
    UPDATE job_rounds SET first_turn = DEFAULT WHERE group_id = _limit.group_id AND first_turn[1] > _opens_ms;
END $$;

CREATE FUNCTION first_entries(_lane job_lanes, _count int) RETURNS TABLE (row_id tid, sort_key bigint[])
LANGUAGE sql STABLE AS $$
    SELECT ctid, sort_key FROM job_lane_entries
    WHERE lane = _lane.lane AND priority = _lane.priority AND sort_key >= _lane.first_key ORDER BY sort_key LIMIT _count
$$;

CREATE FUNCTION drop_empty_lanes(_lanes bytea[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    DELETE FROM job_lanes l WHERE lane = ANY (_lanes) AND (SELECT row_id FROM first_entries(l, 1)) IS NULL;
END $$;

-- Returns the lane whose turn is next in a round. It may not be open yet.
CREATE FUNCTION next_lane(_round job_rounds) RETURNS SETOF job_lanes LANGUAGE sql STABLE AS $$
    SELECT * FROM job_lanes WHERE group_id = _round.group_id AND priority = _round.priority
    AND turn >= _round.first_turn ORDER BY turn LIMIT 1
$$;

CREATE FUNCTION waits_for_place(_lane bytea) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN EXISTS (SELECT FROM job_lanes WHERE lane = _lane AND turn IS NULL);
END $$;

-- Returns when a claim will next find work in a group's lanes, or null if none is in sight.
CREATE FUNCTION lanes_due(_group_id bigint) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    _review_partition int;
BEGIN
    SELECT review_partition INTO _review_partition FROM job_limited_groups WHERE group_id = _group_id;
    IF NOT FOUND THEN
        RETURN NULL;
    END IF;

    IF _review_partition IS NOT NULL
        OR EXISTS (SELECT FROM job_lanes WHERE lane = unlimited_lane(_group_id))
        OR EXISTS (SELECT FROM job_freed_places WHERE group_id = _group_id AND waits_for_place(lane)) THEN
        RETURN 0;
    END IF;
    RETURN min(turn[1]) FROM job_rounds r, next_lane(r) WHERE r.group_id = _group_id;
END $$;
