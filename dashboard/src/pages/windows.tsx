// Window jobs, as their newest checkpoints show them.
import { get, query } from "../api";
import { serverNow } from "../clock";
import { brief, plain, span, time } from "../format";
import { Page, Waiting } from "../parts/page";
import { type Column, Table } from "../parts/table";
import { to } from "../router";
import type { WindowJob } from "../types";
import { useLoaded } from "../use";

const STATES = { running: "good", stopped: "", stalled: "wrong", failing: "wrong" };

const link = (queue: string) => <a href={to("queues", queue)}>{plain(queue)}</a>;

/** Unlike a span, a window's length is not rounded. */
function length(ms: number | null): string {
  const units: [number, string][] = [
    [86_400_000, "d"],
    [3_600_000, "h"],
    [60_000, "min"],
    [1_000, "s"],
  ];
  const [size, unit] = units.find(([each]) => (ms ?? 0) % each === 0) ?? [1, "ms"];
  return `${(ms ?? 0) / size}\u00a0${unit}`;
}

function shape({ kind, sizeMs, everyMs, gapMs, calendarSize, calendarEvery, timezone }: WindowJob): string {
  if (kind === "session") return `session, gap ${length(gapMs)}`;
  const every = kind === "hopping" ? ` every ${calendarEvery ?? length(everyMs)}` : "";
  return `${kind}, ${calendarSize ?? length(sizeMs)}${every}${timezone === "UTC" ? "" : `, ${timezone}`}`;
}

function watermark({ watermarkMs }: WindowJob) {
  if (watermarkMs === null) return <span class="muted">none yet</span>;
  if (Number.isNaN(new Date(watermarkMs).getTime())) return <span class="muted">beyond the calendar</span>;
  const behind = serverNow() - watermarkMs;
  return (
    <>
      <div>{time(watermarkMs)}</div>
      <div class="muted whole">{behind < -1000 ? `${span(-behind)} ahead` : `${span(behind)} behind`}</div>
    </>
  );
}

/** A count of messages that were put aside. Their queue exists only once there is one. */
function aside(job: WindowJob, kind: "late" | "invalid") {
  if (!job[kind]) return "0";
  return (
    <a href={to("queues", `${job.name}.${kind}`)} aria-label={`${brief(job[kind])} ${kind} messages of ${plain(job.name)}`}>
      {brief(job[kind])}
    </a>
  );
}

function state(job: WindowJob) {
  return (
    <>
      <span class={`tag ${STATES[job.state]}`}>{job.state}</span>
      {job.problem && <div class="muted problem">{job.problem}</div>}
    </>
  );
}

const columns: Column<WindowJob>[] = [
  { name: "Job", show: (job) => plain(job.name) },
  { name: "From", wide: true, show: (job) => job.queues.map((queue) => <div key={queue}>{link(queue)}</div>) },
  { name: "To", wide: true, show: (job) => link(job.target) },
  { name: "Window", wide: true, show: shape },
  { name: "Watermark", show: watermark },
  { name: "Lag", number: true, show: (job) => brief(job.lag) },
  { name: "Open", number: true, wide: true, show: (job) => brief(job.openMessages) },
  { name: "Read", number: true, wide: true, show: (job) => brief(job.read) },
  { name: "Results", number: true, wide: true, show: (job) => brief(job.results) },
  { name: "Late", number: true, wide: true, show: (job) => aside(job, "late") },
  { name: "Invalid", number: true, wide: true, show: (job) => aside(job, "invalid") },
  { name: "State", show: state },
];

async function load(signal: AbortSignal): Promise<WindowJob[]> {
  const { names } = await get<{ names: string[] }>("namespaces", signal);
  const lists = await Promise.all(names.map((namespace) => get<{ windows: WindowJob[] }>(`windows${query({ namespace })}`, signal)));
  return lists.flatMap((list) => list.windows);
}

export function WindowsPage() {
  const { data, failure } = useLoaded("windows", load, 3);
  return (
    <Page title="Windows">
      <div class="card">
        {data ? (
          <Table caption="Window jobs" columns={columns} rows={data} id={(job) => job.name} empty="There is no window job." />
        ) : (
          <Waiting failure={failure} />
        )}
      </div>
    </Page>
  );
}
