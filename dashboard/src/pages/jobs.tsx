// The newest jobs, by state, task and queue.
import { useState } from "preact/hooks";
import { query } from "../api";
import { plain, span, time } from "../format";
import { Input } from "../parts/field";
import { JobButtons, JobLink, StateTag } from "../parts/job";
import { Failure, Page, Waiting } from "../parts/page";
import { type Column, Table } from "../parts/table";
import { go, place, remember } from "../router";
import type { JobSummary } from "../types";
import { useData } from "../use";

const STATES = ["All", "Running", "Waiting", "Retrying", "Failed", "Done", "Cancelled"];
const [FIRST, MOST] = [50, 1000];

function when({ state, sinceTimestamp, dueTimestamp }: JobSummary) {
  const now = Date.now();
  const due = state === "waiting" && dueTimestamp !== null && dueTimestamp > now;
  const age = span(now - sinceTimestamp);
  const text = due ? `in ${span(dueTimestamp - now)}` : state === "running" || state === "waiting" ? `for ${age}` : `${age} ago`;
  return (
    <span class="whole" title={time(due ? dueTimestamp : sinceTimestamp)}>
      {text}
    </span>
  );
}

const columns = (reload: () => void): Column<JobSummary>[] => [
  { name: "Job", show: (job) => <JobLink job={job} /> },
  { name: "State", show: (job) => <StateTag job={job} /> },
  { name: "When", show: when },
  { name: "Queue", wide: true, show: (job) => plain(job.queue) },
  { name: "Attempt", number: true, wide: true, show: (job) => job.attempt || "" },
  { name: "Worker", wide: true, show: (job) => job.worker },
  { name: "Progress or error", wide: true, show: (job) => <span class="remark mono">{job.progress === null ? job.error : JSON.stringify(job.progress)}</span> },
  { name: "Action", wide: true, show: (job) => <JobButtons job={job} changed={reload} /> },
];

export function JobsPage() {
  const given = (name: string): string => place.value.query.get(name) ?? "";
  const [wanted, setWanted] = useState({ state: given("state"), task: given("task"), queue: given("queue") });
  const [task, setTask] = useState(wanted.task);
  const [queue, setQueue] = useState(wanted.queue);
  const [id, setId] = useState("");
  const [limit, setLimit] = useState(FIRST);
  const { data, failure, reload } = useData<{ jobs: JobSummary[]; more: boolean }>(`jobs${query({ ...wanted, limit })}`, 3);
  const show = (state: string): void => {
    const next = { state, task: task.trim(), queue: queue.trim() };
    remember(next);
    setWanted(next);
    setLimit(FIRST);
  };
  const submit = (event: Event): void => {
    event.preventDefault();
    if (id.trim()) go("jobs", id.trim());
    else show(wanted.state);
  };
  return (
    <Page title="Jobs">
      <div class="card">
        <div class="buttons states" role="group" aria-label="State">
          {STATES.map((name, at) => {
            const state = at ? name.toLowerCase() : "";
            return (
              <button key={name} type="button" class={state === wanted.state ? "small main" : "small"} aria-pressed={state === wanted.state} onClick={() => show(state)}>
                {name}
              </button>
            );
          })}
        </div>
        <form class="row" role="search" onSubmit={submit}>
          <Input label="Task" value={task} set={setTask} placeholder="module.function" />
          <Input label="Queue" value={queue} set={setQueue} />
          <Input label="Or a job's id" value={id} set={setId} />
          <button>Find</button>
        </form>
        {data ? (
          <>
            <Failure text={failure} />
            <Table caption="Jobs, the newest first" columns={columns(reload)} rows={data.jobs} id={(job) => `${job.queue} ${job.group} ${job.id}`} empty={data.more ? "None was found." : "There is no such job."} />
            {data.more &&
              (data.jobs.length === limit && limit < MOST ? (
                <button type="button" onClick={() => setLimit(Math.min(4 * limit, MOST))}>
                  Show more
                </button>
              ) : data.jobs.length === MOST ? (
                <p class="empty">
                  These are the newest jobs. Narrow the search, or page through the others with <code>oms job list</code>.
                </p>
              ) : (
                <p class="empty">
                  Only the newest jobs were searched. Give an id, or search further with <code>oms job list --scan</code>.
                </p>
              ))}
          </>
        ) : (
          <Waiting failure={failure} />
        )}
      </div>
    </Page>
  );
}
