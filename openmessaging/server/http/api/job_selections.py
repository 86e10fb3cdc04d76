"""Endpoints for many jobs at once: list, count, chart, sum up failures, retry, cancel and run now."""

from __future__ import annotations

from typing import Annotated, cast

import msgspec
from msgspec import Meta

from openmessaging.model.jobs.types import MAX_INTERVALS, JobState
from openmessaging.server.http.api.job_views import (
    JobCountList,
    JobCountView,
    JobErrorList,
    JobErrorView,
    JobFailureList,
    JobList,
    JobTimeline,
    State,
    summary_of,
)
from openmessaging.server.http.api.jobs import JobPlace, Queue, catalog_of
from openmessaging.server.http.audit import audited_change
from openmessaging.server.http.protocol.request import Request, invalid_body
from openmessaging.server.http.protocol.router import Route, tagged
from openmessaging.tasks.admin.bulk import Action, BulkResult, change_by_id, change_matching
from openmessaging.tasks.admin.failures import failures_by_task
from openmessaging.tasks.admin.selection import SEARCHED, Selection, select
from openmessaging.tasks.admin.statistics import ErrorGroups, latest_intervals, series_by_task
from openmessaging.tasks.store.interface import SCAN

_MAX_IDS = 100


class JobsFilter(JobPlace, forbid_unknown_fields=True):
    """Which jobs are meant."""

    state: State | None = None
    """Only jobs in this state."""
    task: str | None = None
    """Only jobs of the task with this name."""
    error: str | None = None
    """Only jobs with this kind of error: the `error` of a group in `/v1/job-errors`, or of a job in it."""
    search: Annotated[str, Meta(min_length=1)] | None = None
    """Only jobs with this text in their id, arguments or error."""
    before: str = ""
    """Where to continue: the `cursor` of the previous response."""

    def selection(self) -> Selection:
        """Convert the filter."""
        states = (JobState(self.state),) if self.state else ()
        return Selection(
            queue=self.queue, group=self.group, states=states, task=self.task, error=self.error, search=self.search
        )


class JobsQuery(JobsFilter, forbid_unknown_fields=True):
    """Which jobs to list."""

    limit: Annotated[int, Meta(ge=1, le=1000)] = 50
    """The maximum number of jobs to return."""


class BulkJobRequest(JobsFilter, forbid_unknown_fields=True):
    """The jobs to change: those in `ids`, or `all` that match the other fields."""

    ids: Annotated[list[str], Meta(max_length=_MAX_IDS)] | None = None
    """The ids of the jobs or whole workflows. Only `queue` and `group` can be given with them."""
    all: bool = False
    """Whether to change every job that matches the filters."""


class CountsQuery(msgspec.Struct, forbid_unknown_fields=True):
    """Which jobs to count."""

    queue: Queue | None = None


class TimelineQuery(CountsQuery, forbid_unknown_fields=True):
    """The intervals in which to count jobs. The last one contains the present."""

    step: Annotated[int, Meta(ge=1, le=86_400)] = 60
    """The length of an interval in seconds."""
    intervals: Annotated[int, Meta(ge=1, le=MAX_INTERVALS)] = 60
    """The number of intervals."""


async def list_jobs(request: Request) -> JobList:
    """GET /v1/jobs"""
    query: JobsQuery = request.query
    rows = await select(await catalog_of(request), query.selection(), query.limit, query.before)
    return JobList(list(map(summary_of, rows.listing().jobs)), rows.more, rows.cursor or msgspec.UNSET)


async def count(request: Request) -> JobCountList:
    """GET /v1/job-counts"""
    catalog = await catalog_of(request)

    views = []
    for queue, counts in (await catalog.count(request.query.queue)).items():
        views += [
            JobCountView(queue.name, queue.group, each.task, cast(State, each.state), each.count) for each in counts
        ]
    return JobCountList(views)


async def timeline(request: Request) -> JobTimeline:
    """GET /v1/job-timeline"""
    query: TimelineQuery = request.query
    intervals = latest_intervals(query.step * 1000, query.intervals)
    tasks = await series_by_task(await catalog_of(request), query.queue, intervals)
    return JobTimeline(intervals.start_ms, query.step, tasks)


async def list_failures(request: Request) -> JobFailureList:
    """GET /v1/job-failures"""
    query: TimelineQuery = request.query
    intervals = latest_intervals(query.step * 1000, query.intervals)
    tasks = await failures_by_task(await catalog_of(request), query.queue, intervals)
    return JobFailureList(intervals.start_ms, query.step, tasks)


async def group_errors(request: Request) -> JobErrorList:
    """GET /v1/job-errors"""
    query: JobsFilter = request.query
    groups = ErrorGroups()
    cursor = await groups.read(await catalog_of(request), query.selection(), query.before)

    views = [
        JobErrorView(each.task, each.error, each.count, each.first_ms, each.last_ms) for each in groups.largest_first()
    ]
    return JobErrorList(views, groups.more, cursor)


async def retry_many(request: Request) -> BulkResult:
    """POST /v1/job-retries"""
    return await _change(request, "retryJobs", Action.RETRY)


async def cancel_many(request: Request) -> BulkResult:
    """POST /v1/job-cancellations"""
    return await _change(request, "cancelJobs", Action.CANCEL)


async def run_many_now(request: Request) -> BulkResult:
    """POST /v1/job-runs"""
    return await _change(request, "runJobsNow", Action.RUN_NOW)


async def _change(request: Request, operation: str, action: Action) -> BulkResult:
    given: BulkJobRequest = request.input
    has_only_filters = given.all and given.ids is None
    has_only_ids = given.ids is not None and given == BulkJobRequest(given.queue, given.group, ids=given.ids)
    if not (has_only_filters or has_only_ids):
        raise invalid_body('give either `ids`, or `"all": true` with any filters')

    catalog = await catalog_of(request)
    changed: list[str] = []
    with audited_change(request, operation, queue=given.queue, task=given.task, jobs=changed):
        if given.ids is None:
            return await change_matching(catalog, action, given.selection(), given.before, changed.append)
        return await change_by_id(catalog, action, given.ids, given.queue, given.group, changed.append)


_UNCOUNTABLE = f"A system without an index refuses this for a queue with more than {SCAN:,} records."
_IN_STEPS = "With `all`, repeat the request with the answer's `cursor` as `before`, until that is null."

ROUTES: list[Route] = tagged(
    "jobs",
    Route(
        name="listJobs", method="GET", path="/v1/jobs", handler=list_jobs, query=JobsQuery, answer=JobList,
        errors=(1404, 1405),
        summary="List jobs, the newest first",
        description=f"With `error` or `search`, a request compares up to {SEARCHED:,} jobs, so a page with a `cursor` "
        f"may be short or empty. A system without an index searches {SCAN:,} records.",
    ),
    Route(
        name="countJobs", method="GET", path="/v1/job-counts", handler=count, query=CountsQuery, answer=JobCountList,
        errors=(1404, 1405),
        summary="Count jobs by queue, task and state",
        description=_UNCOUNTABLE,
    ),
    Route(
        name="getJobTimeline", method="GET", path="/v1/job-timeline", handler=timeline, query=TimelineQuery,
        answer=JobTimeline, errors=(1404, 1405),
        summary="Count each task's done and failed jobs over time",
        description=_UNCOUNTABLE,
    ),
    Route(
        name="listJobFailures", method="GET", path="/v1/job-failures", handler=list_failures, query=TimelineQuery,
        answer=JobFailureList, errors=(1404, 1405),
        summary="Tell since when each task has been failing",
        description="This includes jobs that have attempts left. Failed jobs count if they ended within the intervals "
        f"or after their task's latest success, or else within the last day. {_UNCOUNTABLE}",
    ),
    Route(
        name="listJobErrors", method="GET", path="/v1/job-errors", handler=group_errors, query=JobsFilter,
        answer=JobErrorList, errors=(1404, 1405),
        summary="Group jobs by task and error",
        description=f"`state` defaults to `failed`. A request groups up to {SEARCHED:,} jobs, the newest first.",
    ),
    Route(
        name="retryJobs", method="POST", path="/v1/job-retries", handler=retry_many, input=BulkJobRequest,
        answer=BulkResult, errors=(1404, 1405),
        summary="Run many failed jobs again",
        description=_IN_STEPS,
    ),
    Route(
        name="cancelJobs", method="POST", path="/v1/job-cancellations", handler=cancel_many, input=BulkJobRequest,
        answer=BulkResult, errors=(1404, 1405),
        summary="Cancel many jobs",
        description=_IN_STEPS,
    ),
    Route(
        name="runJobsNow", method="POST", path="/v1/job-runs", handler=run_many_now, input=BulkJobRequest,
        answer=BulkResult, errors=(1404, 1405),
        summary="Make many delayed, postponed or retrying jobs due now",
        description=_IN_STEPS,
    ),
)  # fmt: skip
