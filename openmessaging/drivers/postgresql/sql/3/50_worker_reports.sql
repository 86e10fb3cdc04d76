-- What workers tell of themselves. A report has its own end, because a worker of 0.5.0 may renew the same entry.

ALTER TABLE job_workers ADD COLUMN report text, ADD COLUMN report_until_ms bigint;

-- See JobTable.announce.
CREATE FUNCTION report_worker(_queue text, _worker text, _lasts_ms bigint, _report text) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    SET LOCAL synchronous_commit = off; -- It is repeated anyway.
    PERFORM announce_worker(_queue, _worker, _lasts_ms);
    UPDATE job_workers SET report = _report, report_until_ms = until_ms WHERE queue = _queue AND worker = _worker;
END $$;

-- See JobTable.worker_reports.
CREATE FUNCTION list_worker_reports(_queue text) RETURNS TABLE (worker text, report text) LANGUAGE plpgsql STABLE AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY SELECT worker, report FROM job_workers WHERE queue = _queue AND report_until_ms > now_ms();
END $$;

PERFORM configure_entry_points('report_worker', 'list_worker_reports');
