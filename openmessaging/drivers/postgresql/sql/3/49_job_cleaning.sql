-- Deletes what purged queues and ended jobs have left in the tables of this version.

-- Returns whether the marks of a subject are about jobs that have ended. Workers delete them with their workflow.
CREATE FUNCTION outlasts_purges(_subject text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT _subject NOT LIKE ALL ('{%.open-jobs,%.open-groups,%.doomed-jobs,%.repairs}')
$$;

-- Returns the workflow of a mark's subject, or of the key of a watch.
CREATE FUNCTION workflow_of(_text text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT substring(_text FROM '^workflow:(?:watched/)?([^.]*)')
$$;

CREATE OR REPLACE FUNCTION purge_queue(_name text) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    _queue queues = lock_queue(_name);
    _now bigint = now_ms();
    _count bigint;
    _awaited text[];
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
        RETURNING id, task, since_ms, is_awaited
    ), dropped_jobs AS ( -- As in drop_job.
        INSERT INTO job_rows (queue, id, task, state, error, since_ms, expires_ms)
        SELECT _name, id, task, 'unknown', 'purged', _now, _now + 86400000 FROM purged_jobs
        ORDER BY is_awaited DESC, purged_jobs.since_ms DESC LIMIT max_dropped_jobs()
    ), cancelled_jobs AS ( -- As in drop_jobs_before, which does not meet delayed jobs and steps.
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
        ARRAY(SELECT id FROM purged_jobs WHERE is_awaited),
        array_agg(format('workflow:%s.purged/%s.%s.%s', key, coalesce(open_jobs, 0), coalesce(ended_jobs, 0), now_ms()))
            || array_agg('workflow:purged/' || key)
    INTO _count, _awaited, _notes FROM workflows;

    PERFORM wake_waiters(_name, id) FROM unnest(_awaited) id;
    PERFORM forget_drops(_name, max_dropped_jobs());

    -- Adding to the counts as an application's transaction does spares a search for each workflow.
    PERFORM add_marks(_name, _notes, _is_joined => true);

    DELETE FROM job_tombstones WHERE queue = _name;
    DELETE FROM job_fronts WHERE queue_id = _queue.id;
    RETURN _count + sum(trim_jobs_before(_name, partition, end_offset, 'purged'))
    FROM partitions WHERE queue_id = _queue.id;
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
