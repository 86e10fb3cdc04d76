// The columns of a table of jobs.
import { serverNow } from "../clock";
import { duration, plain, span, time } from "../format";
import type { JobSummary } from "../types";
import { JobButtons, JobLink, StateTag, WorkflowTag, nextStart, shortId } from "./job";
import type { Column } from "./table";

function when(job: JobSummary) {
  const { state, sinceTimestamp } = job;
  const now = serverNow();
  const next = nextStart(job);
  const age = span(now - sinceTimestamp);
  const past = state === "waiting" ? `for ${age}` : `${age} ago`;
  return (
    <span class="whole" title={time(next > now ? next : sinceTimestamp)}>
      {next > now ? `in ${span(next - now)}` : past}
    </span>
  );
}

function runTime(job: JobSummary): string {
  if (job.state === "running") return span(serverNow() - job.sinceTimestamp);
  return job.runMs === null ? "" : duration(job.runMs);
}

/** `marksWorkflows` is false where all the jobs belong to one. */
export const jobColumns = (reload: () => void, marksWorkflows: boolean): Column<JobSummary>[] => [
  {
    name: "Job",
    show: (job) => (
      <>
        <JobLink job={job} />{" "}
        <span class="mono muted whole" title={job.id}>
          {shortId(job.id)}
        </span>{" "}
        {marksWorkflows && <WorkflowTag job={job} />}
        <span class="remark mono">{job.arguments ?? "…"}</span>
      </>
    ),
  },
  {
    name: "State",
    show: (job) => (
      <>
        <StateTag job={job} />
        <div class="narrow muted">{when(job)}</div>
      </>
    ),
  },
  { name: "When", wide: true, show: when },
  { name: "Run time", number: true, wide: true, show: (job) => <span title={job.worker ? `on ${job.worker}` : undefined}>{runTime(job)}</span> },
  { name: "Attempt", number: true, wide: true, show: (job) => job.attempt || "" },
  { name: "Queue", wide: true, show: (job) => <span class="whole">{plain(job.queue)}</span> },
  { name: "Progress or error", wide: true, show: (job) => <span class="remark mono">{job.progress === null ? job.error : JSON.stringify(job.progress)}</span> },
  { name: "Action", wide: true, changes: true, show: (job) => <JobButtons job={job} changed={reload} /> },
];
