// Pipelines with their tasks, and the workers that run them.
import { change, path, query } from "../api";
import { brief, bytes, count, several, span, time } from "../format";
import { Failure, Page, Tile, Waiting } from "../parts/page";
import { type Column, Table } from "../parts/table";
import { to } from "../router";
import type { ConnectWorker, Pipeline, Task, TaskState } from "../types";
import { useAction, useData } from "../use";

const TONES: Record<TaskState, string> = { FAILED: "wrong", UNASSIGNED: "warn", RETRYING: "warn", RUNNING: "good", PAUSED: "", FINISHED: "" };
const START = "oms connect create first.yaml\noms connect apply first.yaml --url URL\noms connect worker --url URL";

const State = ({ of }: { of: { state: TaskState } }) => <span class={`tag ${TONES[of.state]}`}>{of.state.toLowerCase()}</span>;

/** A sum, or a dash if there is nothing to add or a part is unknown. */
function sum(values: (number | null)[]): string {
  return values.length && !values.includes(null) ? brief(values.reduce<number>((total, each) => total + each!, 0)) : "–";
}

/** The tasks at one end of a pipeline, which may have only a source or only sinks. */
function end({ tasks }: Pipeline, kind: Task["kind"]): Task[] {
  return tasks.some((task) => task.kind === kind) ? tasks.filter((task) => task.kind === kind) : tasks;
}

const totals: Column<Pipeline>[] = [
  { name: "Read", number: true, wide: true, show: (pipeline) => sum(end(pipeline, "source").map((task) => task.read)) },
  { name: "Written", number: true, show: (pipeline) => sum(end(pipeline, "sink").map((task) => task.written)) },
  { name: "Lag", number: true, show: (pipeline) => sum(Object.values(pipeline.lag)) },
  { name: "Dead letters", number: true, wide: true, show: (pipeline) => sum(pipeline.tasks.map((task) => task.deadLetters)) },
];

const pipelineColumns: Column<Pipeline>[] = [
  { name: "Pipeline", show: ({ name }) => <a href={to("pipelines", name)}>{name}</a> },
  { name: "State", show: (pipeline) => <State of={pipeline} /> },
  { name: "Tasks", number: true, wide: true, show: (pipeline) => count(pipeline.tasks.length) },
  ...totals,
];

const taskColumns: Column<Task>[] = [
  { name: "Task", show: (task) => task.id },
  { name: "State", show: (task) => <State of={task} /> },
  { name: "Worker", show: (task) => task.worker ?? "–" },
  { name: "Read", number: true, wide: true, show: (task) => count(task.read) },
  { name: "Written", number: true, show: (task) => count(task.written) },
  { name: "Dropped", number: true, wide: true, show: (task) => count(task.dropped) },
  { name: "Dead letters", number: true, wide: true, show: (task) => count(task.deadLetters) },
  { name: "Retries", number: true, wide: true, show: (task) => count(task.retries) },
];

const workerColumns: Column<ConnectWorker>[] = [
  { name: "Worker", show: (worker) => worker.id },
  { name: "Tasks", number: true, show: (worker) => count(worker.tasks.length) },
  { name: "Last heartbeat", number: true, show: (worker) => time(worker.seenMs) },
];

function Workers() {
  const { data, failure } = useData<{ workers: ConnectWorker[] }>("connect/workers", 3);
  const none = (
    <>
      No worker is running. Start one with <code>oms connect worker --url URL</code>.
    </>
  );
  return (
    <div class="card">
      <h2>Workers</h2>
      {data ? <Table caption="Workers" columns={workerColumns} rows={data.workers} id={(worker) => worker.id} empty={none} /> : <Waiting failure={failure} />}
    </div>
  );
}

function FirstSteps() {
  return (
    <>
      <h2>There is no pipeline yet</h2>
      <p>A pipeline moves records between queues and files, databases, HTTP APIs or other brokers. Write one, apply it and start a worker, with the broker's address as URL:</p>
      <pre class="body">{START}</pre>
    </>
  );
}

export function PipelinesPage() {
  const { data, failure } = useData<{ pipelines: Pipeline[] }>("connect/pipelines", 2);
  if (!data) return <Page title="Pipelines"><Waiting failure={failure} /></Page>;
  const rows = [...data.pipelines].sort((a, b) => Number(b.state === "FAILED") - Number(a.state === "FAILED"));
  return (
    <Page title="Pipelines">
      <Failure text={failure} />
      <div class="card">{rows.length ? <Table caption="Pipelines" columns={pipelineColumns} rows={rows} id={({ name }) => name} empty="" /> : <FirstSteps />}</div>
      <Workers />
    </Page>
  );
}

function Actions({ pipeline, changed }: { pipeline: Pipeline; changed: () => void }) {
  const [busy, run] = useAction();
  const base = path("connect", "pipelines", pipeline.name);
  const paused = pipeline.state === "PAUSED";
  const failed = pipeline.state === "FAILED";
  const toggle = async (): Promise<string> => {
    await change("PUT", `${base}/${paused ? "resume" : "pause"}`);
    return `${paused ? "Resuming" : "Pausing"} ${pipeline.name}`;
  };
  const restart = async (): Promise<string> => {
    const { tasks } = await change<{ tasks: string[] }>("POST", `${base}/restart${query({ onlyFailed: String(failed) })}`);
    return `Restarting ${several(tasks.length, "task")}`;
  };
  return (
    <div class="buttons">
      <button type="button" disabled={busy} onClick={() => void run(toggle).then(changed)}>
        {paused ? "Resume" : "Pause"}
      </button>
      <button type="button" class={failed ? "main" : undefined} disabled={busy || paused} onClick={() => void run(restart).then(changed)}>
        {failed ? "Restart failed tasks" : "Restart"}
      </button>
    </div>
  );
}

/** How far the source is behind its database, as far as it tells. */
function Behind({ pipeline }: { pipeline: Pipeline }) {
  const ages = pipeline.tasks.flatMap((task) => task.behindMs ?? []);
  return (
    <>
      {ages.length > 0 && <Tile name="Source behind" value={span(Math.max(...ages))} />}
      {pipeline.behindBytes !== null && <Tile name="Log not read" value={bytes(pipeline.behindBytes)} />}
      {pipeline.retainedBytes !== null && <Tile name="Log kept for it" value={bytes(pipeline.retainedBytes)} />}
    </>
  );
}

export function PipelinePage({ name }: { name: string }) {
  const { data, failure, reload } = useData<Pipeline>(path("connect", "pipelines", name, "status"), 2);
  const above = <a href={to("pipelines")}>Pipelines</a>;
  if (!data) return <Page title={name} above={above}><Waiting failure={failure} /></Page>;
  return (
    <Page title={name} above={above} aside={<Actions pipeline={data} changed={reload} />}>
      <Failure text={failure} />
      {data.tasks.map((task) => task.error && <Failure key={task.id} text={`${task.id}: ${task.error}`} />)}
      <dl class="tiles">
        {totals.map((total) => (
          <Tile key={total.name} name={total.name} value={String(total.show(data))} />
        ))}
        <Behind pipeline={data} />
      </dl>
      <div class="card">
        <h2>Tasks</h2>
        <Table caption="Tasks" columns={taskColumns} rows={data.tasks} id={(task) => task.id} empty="There is no task." />
        {data.tasks.flatMap((task) => Object.entries(task.skipped).map(([reason, many]) => <p key={task.id + reason}>{`${task.id} skipped ${reason}: ${count(many)}`}</p>))}
        <p class="hint">Counts start at 0 whenever a task starts.</p>
      </div>
      {data.state === "UNASSIGNED" && <Workers />}
    </Page>
  );
}
