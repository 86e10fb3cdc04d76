-- This version is applied while clients of versions 1 and 2 run. Like version 2, it takes no lock on an existing table
-- that conflicts with a write.
--
-- Clients of version 1 read jobs from three side queues, which get a copy of each change for as long as they exist.
-- Such a client creates a side queue that is missing. The new queue is empty, so the client would miss earlier
-- cancellations and results. It may therefore create one only if the job table has nothing that belongs in it.

-- Returns whether the job table has records, notes or cancellations that a new, empty side queue would lack.
CREATE FUNCTION has_uncopied_jobs(_queue text, _side_queue text) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF _side_queue LIKE '%.job-notes' THEN
        RETURN EXISTS (SELECT FROM job_locks WHERE queue = _queue)
            OR EXISTS (SELECT FROM job_group_entries WHERE queue = _queue)
            OR EXISTS (
                SELECT FROM job_rows WHERE queue = _queue AND state = 'waiting' AND since_ms >= 0 AND message_id IS NULL
            );
    END IF;

    IF _side_queue LIKE '%.job-states' THEN
        RETURN EXISTS (
            SELECT FROM job_rows
            WHERE queue = _queue AND state IN ('running', 'retrying', 'done', 'failed', 'cancelled') AND since_ms >= 0
            AND is_kept(expires_ms, now_ms())
        );
    END IF;

    RETURN EXISTS (
        SELECT FROM job_rows
        WHERE queue = _queue AND state IN ('running', 'cancelled') AND since_ms >= 0 AND is_cancelled
        AND expires_ms IS NULL
    );
END $$;

-- Refuses a client of version 1 that is about to create a side queue through which it would miss jobs.
CREATE FUNCTION check_new_side_queue(_name text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    _stem text = substring(_name FROM '^(.*)[.]job-(?:states|notes|cancellations)$');
    _queue text = (SELECT min(name) FROM job_queues WHERE name || '.' || owner = _stem AND is_imported);
    -- Clients do not report their version. But all clients since version 2 set this lock_timeout, and older ones do not.
    _is_old_client boolean = current_setting('lock_timeout') <> '1s';
BEGIN
    IF _queue IS NULL OR NOT _is_old_client OR EXISTS (SELECT FROM queues WHERE name = _name) THEN
        RETURN;
    END IF;

    IF (SELECT min_client_version > 1 FROM installation) OR has_uncopied_jobs(_queue, _name) THEN
        PERFORM refuse(
            1400, 'a newer release keeps the jobs of ' || _queue || ' in a format that this one cannot read',
            'Upgrade this library'
        );
    END IF;
END $$;

ALTER FUNCTION create_queue RENAME TO add_queue;
CREATE FUNCTION create_queue(_name text, _partitions int, _config jsonb) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF _name LIKE '%.job-%' THEN
        PERFORM check_new_side_queue(_name);
    END IF;
    RETURN add_queue(_name, _partitions, _config);
END $$;

PERFORM configure_entry_points('create_queue');
