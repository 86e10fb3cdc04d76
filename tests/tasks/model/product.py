"""Does to the real jobs what is done to the model, and lists where the two differ."""

import asyncio
import json
import os
import signal
import subprocess
import sys
import time
import uuid
from collections import Counter
from pathlib import Path

import openmessaging as oms
from openmessaging.jobs import WorkflowProgress, group
from openmessaging.model.jobs.call import job_id_of
from openmessaging.model.jobs.workflow_record import WATCHED, Tally, subject_of_tally
from openmessaging.tasks.catalog import Catalog
from openmessaging.tasks.workflows.repairs import log_subject
from openmessaging.testing.servers.oms import child_environment
from tests.tasks.model.draws import QUEUES
from tests.tasks.model.model import MOMENT, UNFINISHED
from tests.tasks.model.views import expected_view, real_view, with_ids
from tests.tasks.model.worker import calls_in, new_app
from tests.waiting import PATIENCE

STATES = (*UNFINISHED, "done", "failed", "cancelled")


class Product:
    """A client of the seed's app, and its workers, of which one runs at a time."""

    def __init__(self, url, seed, directory):
        self._prefix = f"model-{uuid.uuid4().hex[:8]}-"
        self._log = directory / "calls"
        self._log.touch()
        self._arguments = [url, str(seed), self._prefix, str(self._log)]
        self._began = time.time()
        self._worker = None
        self._pids = []
        self._keys = {}
        self.app, self._tasks = new_app(url, seed, self._prefix, self._log)

    # ---- what a user does --------------------------------------------------------------------------------------------

    async def enqueue(self, chain):
        """Enqueue a workflow, give its jobs their real ids, and return the id that the user gets."""
        first = chain.links[0]
        if chain.links == [first] and not first.is_group:
            handle = await self._task(first).aenqueue(*first.args, name=first.name, script=list(first.script))
        else:
            handle = await self._step(chain).aenqueue()

        jobs = chain.jobs()
        jobs[-1].id = handle.id
        if len(jobs) > 1:
            access = await self._access(jobs[-1].queue)
            place = (await access.get(access.home, handle.id)).call.workflow
            self._keys[chain] = place.key
            async for found in access.numbered_jobs(place, 0, place.size - 1, handle.id):
                jobs[found.call.workflow.number].id = found.record.id

        await asyncio.sleep(4 * MOMENT)  # A short ttl, delay or debounce passes.
        if any(job.has_expired and job.is_kept for job in jobs):
            await self._jobs(jobs)
        return handle.id

    def _step(self, chain):
        step = None
        for link in chain.links:
            kwargs = {"name": link.name, "script": list(link.script)}
            if link.is_handler:
                step = step.on_failure(self._task(link), **kwargs)
            elif link.takes_result:
                step = step.then(self._task(link), **kwargs)
            else:
                following = self._group(link) if link.is_group else self._task(link).step(**kwargs)
                step = following if step is None else step.then(following)
        return step

    def _group(self, job):
        return group(map(self._step, job.members), despite_failures=job.despite_failures)

    def _task(self, job):
        using = dict(job.using)
        if "queue" in using:
            using["queue"] = self._prefix + job.queue
        if "job_id" in using:
            using["job_id"] = self._prefix + job.name
        if "deliver_at" in using:
            using["deliver_at"] += self._began
        return self._tasks[job.task].using(**using)

    async def cancel(self, job):
        return await self.app.handle(job.id).acancel()

    async def retry(self, job):
        try:
            return await self.app.handle(job.id).aretry()
        except oms.OMSDestinationException as refusal:
            return refusal.kind.name

    async def run_now(self, job):
        return await self.app.handle(job.id).arun_now()

    async def redrive(self, job):
        def is_its_letter(message):
            return job_id_of(message) == job.id

        queue = self._prefix + job.queue
        report = await self._admin().redrive(queue, "default", where=is_its_letter, max_redrives=100)
        assert report.redriven == 1

    async def purge(self, queue):
        await self._admin().purge_queue(self._prefix + queue)

    def _admin(self):
        return self.app._jobs.client().access_point.resource_manager()

    async def _access(self, queue):
        client, tasks = self.app._jobs.client(), self.app._jobs.registry()
        return (await client.control(client.queue(tasks, self._prefix + queue), tasks)).access

    # ---- workers -----------------------------------------------------------------------------------------------------

    def start_worker(self, lease):
        command = [sys.executable, "-m", "tests.tasks.model.worker", *self._arguments, str(lease)]
        root = Path(__file__).parents[3]
        self._worker = subprocess.Popen(command, cwd=root, env=child_environment(), start_new_session=True)
        self._pids.append(self._worker.pid)
        self._has_started = Path(f"{self._log}.{self._worker.pid}")

    async def stop_worker(self):
        self._worker.terminate()
        assert await asyncio.to_thread(self._worker.wait, PATIENCE) == 0

    def kill_worker(self):
        if self._worker is not None and self._worker.poll() is None:
            os.killpg(self._worker.pid, signal.SIGKILL)
            self._worker.wait()

    async def is_worker_settled(self, running):
        """Return whether the worker serves both queues, and holds no messages but those of the `running` jobs."""
        assert self._worker.poll() is None, "the worker has ended by itself"
        try:
            groups = [await self._admin().describe_group(self._prefix + queue, "default") for queue in QUEUES]
        except oms.OMSDestinationException:
            return False
        return self._has_started.exists() and sum(each.in_flight for each in groups) == running

    # ---- what a user sees --------------------------------------------------------------------------------------------

    async def differences(self, model):
        """Compare all that a user can see. What is cheap to read comes first, since this is polled."""
        return (
            self._differences_of_calls(model)
            or await self._differences_of_jobs(model)
            or await self._differences_of_workflows(model)
            or await self._differences_of_counts(model)
        )

    def _differences_of_calls(self, model):
        def counted(calls):
            return Counter(json.dumps(with_ids(call), sort_keys=True) for call in calls)

        real = counted((call["name"], call["attempt"], call["args"]) for call in calls_in(self._log))
        return _differences("the calls", real, counted(model.calls))

    async def _differences_of_jobs(self, model):
        jobs = [job for job in model.jobs if job.id and job.is_kept]
        found = []
        for job, real in zip(jobs, await self._jobs(jobs), strict=True):
            found += self._differences_of_job(job, real)
        return found

    def _differences_of_job(self, job, real):
        return _differences(job.name, real_view(real, self._pids), expected_view(job, self._prefix))

    async def _jobs(self, jobs):
        return await asyncio.gather(*(self.app.handle(job.id).ajob() for job in jobs))

    async def _differences_of_workflows(self, model):
        found = await asyncio.gather(*map(self._differences_of_workflow, self._keys))
        return [difference for each in found for difference in each]

    async def _differences_of_workflow(self, chain):
        last = chain.jobs()[-1]
        handle = self.app.handle(last.id)
        if last.is_purged:
            return _differences(f"the workflow of {last.name}", {"progress": await handle.aworkflow()}, {})

        calls = [job for job in chain.jobs() if not job.is_group]
        states = Counter("unfinished" if job.is_unfinished else job.state for job in calls)
        counts = [states[state] for state in ("done", "failed", "cancelled", "unfinished")]
        expected = {"progress": WorkflowProgress(last.id, len(calls), *counts)}

        calls = [job for job in calls if not job.is_purged]
        real = {"progress": await handle.aworkflow()}
        members = await handle.amembers()
        for state in (None, *STATES):
            real[state] = [job.id for job in (members if state is None else await handle.amembers(state))]
            expected[state] = [job.id for job in calls if state in (None, job.state)]

        found = _differences(f"the workflow of {last.name}", real, expected)
        return found or [each for pair in zip(calls, members, strict=True) for each in self._differences_of_job(*pair)]

    async def _differences_of_counts(self, model):
        kept = {name for name, task in self._tasks.items() if task._options.keep_results} | {"oms.group"}
        real = Counter()
        for queue, counts in (await Catalog(self.app._jobs.client()).count(None)).items():
            name = queue.name.removeprefix(f"default://{self._prefix}")
            for each in counts:
                if name in QUEUES and each.task in kept:
                    real[name, each.task, str(each.state)] += each.count
        return _differences("the counts", +real, model.counts())

    async def leftovers(self):
        """List the notes that ended workflows no longer need. One that is not done keeps its lists, like its jobs."""
        found = []
        for queue in QUEUES:
            access = await self._access(queue)
            watches = [key async for keys in access.keys(access.home, WATCHED) for key in keys]
            found += [key for key in watches if ".notes." not in key]

            for chain, key in self._keys.items():
                is_watched = any(key in watch for watch in watches)
                for subject in _subjects_to_delete(chain, key, is_watched=is_watched):
                    if await access.total(access.home, subject):
                        found.append(f"{subject} of {chain.jobs()[-1]} in {queue}")
        return found


def _subjects_to_delete(chain, key, *, is_watched):
    """List the subjects that must be empty. A record that no worker watches would never be deleted."""
    tallies = [Tally.OPEN] if is_watched else list(Tally)
    subjects = [subject_of_tally(key, tally, groups=groups) for tally in tallies for groups in (False, True)]
    for job in chain.jobs():
        if job.is_group and not is_watched:
            subjects += [f"group:{job.id}", log_subject(job.id)]
    return [*subjects, f"workflow:{key}.stopped"]


def _differences(what, real, expected):
    names = [name for name in {**expected, **real} if real.get(name) != expected.get(name)]
    return [f"{what}, {name}: {real.get(name)!r} instead of {expected.get(name)!r}" for name in names]
