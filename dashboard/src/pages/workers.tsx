// Whether the workers suffice, and what each of them runs now.
import { get } from "../api";
import { serverNow } from "../clock";
import { bytes, count, plain, span } from "../format";
import { Capacity } from "../parts/capacity";
import { JobLink } from "../parts/job";
import { Meter } from "../parts/meter";
import { Failure, Page, Waiting } from "../parts/page";
import { type Column, Table } from "../parts/table";
import { record } from "../trend";
import type { JobWorker, JobWorkers } from "../types";
import { useLoaded } from "../use";

const SHOWN_JOBS = 4;

function state({ running, connected }: JobWorker) {
  if (running.length) return <span class="tag active">busy</span>;
  return connected ? <span class="tag good">idle</span> : <span class="tag">seen earlier</span>;
}

function slotsInUse({ running, slots }: JobWorker) {
  if (!slots) return "–";
  const used = Math.min(running.length, slots);
  return <Meter used={used} limit={slots} text={`${count(used)} of ${count(slots)}`} />;
}

/** Those that have run longest, since one of them may hang. */
function runningJobs({ running }: JobWorker) {
  const longest = running.toSorted((one, other) => one.sinceTimestamp - other.sinceTimestamp).slice(0, SHOWN_JOBS);
  return (
    <>
      {longest.map((job) => (
        <div key={job.id}>
          <JobLink job={job} /> <span class="muted whole">for {span(serverNow() - job.sinceTimestamp)}</span>
        </div>
      ))}
      {running.length > SHOWN_JOBS && <span class="muted">and {count(running.length - SHOWN_JOBS)} more</span>}
    </>
  );
}

const columns: Column<JobWorker>[] = [
  {
    name: "Worker",
    show: (each) => (
      <>
        {each.name} {state(each)}
      </>
    ),
  },
  { name: "Busy slots", wide: true, show: slotsInUse },
  { name: "Queues", wide: true, show: (each) => each.queues.map(plain).join(", ") },
  { name: "Runs now", show: runningJobs },
  { name: "Release", wide: true, show: ({ release }) => <span class="whole" title={release ?? undefined}>{release?.replace(/\.dev\d+\+g?/, " ") ?? "–"}</span> },
  { name: "Memory", number: true, wide: true, show: ({ memoryBytes }) => (memoryBytes ? bytes(memoryBytes) : "–") },
  { name: "Last job", number: true, wide: true, show: ({ lastJobTimestamp: at }) => (at === null ? "–" : `${span(serverNow() - at)} ago`) },
];

async function load(signal: AbortSignal): Promise<JobWorkers> {
  const found = await get<JobWorkers>("job-workers", signal);
  record(found.queues ?? []);
  return found;
}

export function WorkersPage() {
  const { data, failure } = useLoaded("job-workers", load, 3);
  return (
    <Page title="Workers">
      {data && <Failure text={failure} />}
      {data && <Capacity queues={data.queues ?? []} />}
      {data ? (
        <div class="card">
          <h2>Each worker</h2>
          <Table caption="Workers" columns={columns} rows={data.workers} id={(each) => each.name} empty="No worker has been seen." />
          {data.workers.some((each) => !each.connected && !each.running.length) && <p class="empty">A worker that was seen earlier has run one of the newest jobs, and is not known to be connected now.</p>}
        </div>
      ) : (
        <Waiting failure={failure} />
      )}
    </Page>
  );
}
