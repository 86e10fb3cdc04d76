-- Deletes what purged queues and ended jobs have left in the tables of this version.

-- Returns whether the marks of a subject are about jobs that have ended. Workers delete them with their workflow.
CREATE FUNCTION outlasts_purges(_subject text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT _subject NOT LIKE ALL ('{%.open-jobs,%.open-groups,%.doomed-jobs,%.repairs}')
$$;

-- Returns the workflow of a mark's subject, or of the key of a watch.
CREATE FUNCTION workflow_of(_text text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT substring(_text FROM '^workflow:(?:watched/)?([^.]*)')
$$;

-- Forgets the jobs of the messages before an offset, which are deleted. A running job whose message was
-- acknowledged, before _committed, goes on without it. A cancelled job stays so for a day.
CREATE OR REPLACE FUNCTION forget_messages(_queue queues, _partition int, _end bigint, _committed bigint) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    _first bigint = (SELECT first_offset FROM partitions WHERE queue_id = _queue.id AND partition = _partition);
    _now bigint = now_ms();
    _job record;
BEGIN
    FOR _job IN
        SELECT id, state, message_offset FROM messages, job_that_needs(_queue.name, fields)
        WHERE queue_id = _queue.id AND partition = _partition AND message_offset BETWEEN _first AND _end - 1
    LOOP
        IF _job.state = 'running' AND _job.message_offset < _committed THEN
            UPDATE job_rows SET expires_ms = coalesce(expires_ms, _now + 86400000)
            WHERE queue = _queue.name AND id = _job.id;
            CONTINUE;
        END IF;

        UPDATE job_rows SET
            since_ms = CASE state WHEN 'cancelled' THEN since_ms ELSE _now END,
            state = 'cancelled', expires_ms = _now + 86400000, leased_until_ms = NULL, checkpoint = NULL
        WHERE queue = _queue.name AND id = _job.id AND is_cancelled;
        IF NOT FOUND THEN
            PERFORM forget_job(_queue.name, _job.id);
        END IF;
    END LOOP;
END $$;

CREATE OR REPLACE FUNCTION purge_queue(_name text) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    _queue queues = lock_queue(_name);
    _count bigint;
    _notes text[];
BEGIN
    -- A claim locks its group and then the rows of waiting jobs, so this does too.
    PERFORM FROM groups WHERE id = owner_id(_name) FOR NO KEY UPDATE;

    -- One statement has one snapshot, so an application's enqueue that commits meanwhile stays or goes as a whole.
    WITH purged_messages AS (
        DELETE FROM pending WHERE queue = _name RETURNING id
    ), purged_jobs AS (
        DELETE FROM job_rows
        WHERE queue = _name AND state = 'waiting' AND since_ms >= 0 AND attempt = 0 AND expires_ms IS NULL
    ), cancelled_jobs AS ( -- As in forget_messages, which does not meet delayed jobs and steps.
        UPDATE job_rows SET expires_ms = now_ms() + 86400000
        WHERE queue = _name AND state = 'cancelled' AND since_ms >= 0 AND attempt = 0 AND expires_ms IS NULL
    ), purged_locks AS (
        DELETE FROM job_locks
        WHERE ctid = ANY (ARRAY(SELECT ctid FROM job_locks WHERE queue = _name FOR UPDATE SKIP LOCKED))
    ), failed_groups AS (
        SELECT substring(key FROM '/\d+\.(.*)$') AS id FROM job_marks
        WHERE queue = _name AND number >= 0 AND subject LIKE '%.failed-groups' AND key ~ '/\d+\.'
    ), lasting_subjects AS ( -- NOT IN hashes them, whereas a join would be a nested loop here. None may be null.
        SELECT 'group:' || id AS subject FROM failed_groups
        UNION ALL SELECT 'workflow:' || id || '.repairs' FROM failed_groups
    ), purged_groups AS (
        DELETE FROM job_group_entries WHERE queue = _name AND subject NOT IN (SELECT subject FROM lasting_subjects)
    ), purged_marks AS (
        DELETE FROM job_marks WHERE queue = _name AND number >= 0 AND NOT outlasts_purges(subject)
        AND subject NOT IN (SELECT subject FROM lasting_subjects)
        RETURNING subject
    ), workflows AS ( -- A grouping finds those that are watched, whereas a join would be a nested loop here.
        SELECT
            workflow_of(name) AS key,
            sum(count) FILTER (WHERE name LIKE '%.open-jobs') AS open_jobs,
            sum(count) FILTER (WHERE kind = 'ended') AS ended_jobs
        FROM (
            SELECT subject, count(*), 'purged' FROM purged_marks WHERE subject NOT LIKE '%.repairs' GROUP BY subject
            UNION ALL
            SELECT subject, count(*), 'ended' FROM job_marks
            WHERE queue = _name AND number >= 0 AND subject LIKE ANY ('{%.failed-jobs,%.cancelled-jobs}')
            GROUP BY subject
            UNION ALL
            SELECT key, 0, 'watch' FROM job_marks WHERE queue = _name AND subject = 'workflow:watched' AND number >= 0
        ) lists (name, count, kind)
        GROUP BY 1 HAVING bool_or(kind = 'watch') AND bool_or(kind = 'purged')
    ), purged_counts AS (
        DELETE FROM job_mark_counts WHERE queue = _name AND NOT outlasts_purges(subject)
        AND subject NOT IN (SELECT subject FROM lasting_subjects)
    ), purged_deadlines AS (
        DELETE FROM job_deadlines WHERE queue = _name
    )
    SELECT
        (SELECT count(*) FROM purged_messages),
        array_agg(format('workflow:%s.purged/%s.%s.%s', key, coalesce(open_jobs, 0), coalesce(ended_jobs, 0), now_ms()))
            || array_agg('workflow:purged/' || key)
    INTO _count, _notes FROM workflows;

    -- Adding to the counts as an application's transaction does spares a search for each workflow.
    PERFORM add_marks(_name, _notes, _is_joined => true);

    DELETE FROM job_tombstones WHERE queue = _name;
    DELETE FROM job_fronts WHERE queue_id = _queue.id;
    RETURN _count + sum(trim_before(_name, partition, end_offset)) FROM partitions WHERE queue_id = _queue.id;
END $$;

-- Deletes the holds of jobs that have ended or are gone, and the keys that free_key had to leave.
CREATE FUNCTION sweep_holds() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _hold job_holds;
BEGIN
    FOR _hold IN
        DELETE FROM job_holds WHERE ctid = ANY (ARRAY(
            SELECT ctid FROM job_holds WHERE job_id >= '' AND NOT is_unfinished(queue, job_id) FOR UPDATE SKIP LOCKED
        )) RETURNING *
    LOOP
        PERFORM free_key(_hold.queue, _hold.job_id);
    END LOOP;
END $$;

-- Takes one step in each table, and returns whether there may be more.
ALTER FUNCTION clean_jobs RENAME TO clean_job_rows;
ALTER FUNCTION clean_job_rows RESET ALL;
CREATE FUNCTION clean_jobs() RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    _step_size CONSTANT int = 5000;
    _has_more boolean[];
BEGIN
    PERFORM sweep_holds();
    _has_more = ARRAY[sweep_deadlines(_step_size), clean_job_rows(), sweep_waits(_step_size)];
    PERFORM sweep_mark_counts(_step_size);
    DELETE FROM job_last_claims c WHERE group_id > 0 AND (SELECT id FROM groups WHERE id = c.group_id) IS NULL;
    RETURN true = ANY (_has_more);
END $$;

PERFORM configure_entry_points('purge_queue', 'clean_jobs');
