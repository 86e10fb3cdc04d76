-- Deletes what purged queues and ended jobs have left in the tables of this version.

-- Returns whether the marks of a subject are about jobs that have ended. Workers delete them with their workflow.
CREATE FUNCTION outlasts_purges(_subject text) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT _subject NOT LIKE ALL ('{%.open-jobs,%.open-groups,%.doomed-jobs,%.repairs}')
$$;

CREATE OR REPLACE FUNCTION purge_queue(_name text) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    _queue queues = lock_queue(_name);
    _count bigint;
BEGIN
    -- A claim locks its group and then the rows of waiting jobs, so this does too.
    PERFORM FROM groups WHERE id = owner_id(_name) FOR NO KEY UPDATE;

    -- One statement has one snapshot, so an application's enqueue that commits meanwhile stays or goes as a whole.
    WITH purged_messages AS (
        DELETE FROM pending WHERE queue = _name RETURNING id
    ), purged_jobs AS (
        DELETE FROM job_rows
        WHERE queue = _name AND state IN ('waiting', 'cancelled') AND since_ms >= 0 AND attempt = 0
        AND expires_ms IS NULL AND (state = 'waiting' OR message_id IS NOT NULL)
    ), cancelled_steps AS ( -- They stay for a day, since the job before such a step may still send it.
        UPDATE job_rows SET expires_ms = now_ms() + 86400000
        WHERE queue = _name AND state = 'cancelled' AND since_ms >= 0 AND attempt = 0
        AND expires_ms IS NULL AND message_id IS NULL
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
    ), purged_counts AS (
        DELETE FROM job_mark_counts WHERE queue = _name AND NOT outlasts_purges(subject)
        AND subject NOT IN (SELECT subject FROM lasting_subjects)
    ), purged_deadlines AS (
        DELETE FROM job_deadlines WHERE queue = _name
    )
    SELECT count(*) INTO _count FROM purged_messages;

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
