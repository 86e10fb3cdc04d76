-- What workers tell of themselves. A new column of job_workers would make the upgrade wait for that table's lock.

CREATE TABLE job_worker_reports (
    queue text,
    worker text,
    report text NOT NULL,
    until_ms bigint NOT NULL,
    PRIMARY KEY (queue, worker)
);

-- See JobTable.announce.
CREATE FUNCTION report_worker(_queue text, _worker text, _lasts_ms bigint, _report text) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    _now bigint = now_ms();
BEGIN
    SET LOCAL synchronous_commit = off; -- It is repeated anyway.
    PERFORM announce_worker(_queue, _worker, _lasts_ms);

    INSERT INTO job_worker_reports VALUES (_queue, _worker, _report, _now + _lasts_ms)
    ON CONFLICT (queue, worker) DO UPDATE SET report = excluded.report, until_ms = excluded.until_ms;

    DELETE FROM job_worker_reports WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM job_worker_reports WHERE queue = _queue AND until_ms <= _now FOR UPDATE SKIP LOCKED
    ));
END $$;

-- See JobTable.worker_reports.
CREATE FUNCTION list_worker_reports(_queue text) RETURNS TABLE (worker text, report text) LANGUAGE plpgsql STABLE AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY SELECT worker, report FROM job_worker_reports WHERE queue = _queue AND until_ms > now_ms();
END $$;

PERFORM configure_entry_points('report_worker', 'list_worker_reports');
