// Each task's jobs: since when they fail, how many are in each state, and how they have ended over time.
import { useRef, useState } from "preact/hooks";
import { query } from "../api";
import { count, span, sum } from "../format";
import { FailingTasks } from "../parts/failing";
import { STATES, jobsWith, total, useCounts } from "../parts/job";
import { type OutcomeSeries, Outcomes } from "../parts/outcomes";
import { Failure, Page, Waiting } from "../parts/page";
import { type Column, Table } from "../parts/table";
import { Tabs } from "../parts/tabs";
import type { Failures, JobCount, Timeline } from "../types";
import { useData } from "../use";

const PERIODS = {
  "10 minutes": { step: 10, intervals: 60 },
  Hour: { step: 60, intervals: 60 },
  Day: { step: 1800, intervals: 48 },
  Week: { step: 10_800, intervals: 56 },
};
type Period = keyof typeof PERIODS;

const UNNAMED = "Jobs of listeners";
const ON_PHONES = ["waiting", "failed"];

function columns(counts: JobCount[]): Column<string | null>[] {
  const cell = (task: string | null, state: string) => {
    const jobs = total(counts, state, task);
    if (!jobs || task === null) return <span class="muted">{count(jobs)}</span>;
    return (
      <a class="node" href={jobsWith({ task, state })} aria-label={`${count(jobs)} ${state} of ${task}`}>
        {count(jobs)}
      </a>
    );
  };
  return [
    { name: "Task", show: (task) => (task === null ? UNNAMED : <a class="job" href={jobsWith({ task })}>{task}</a>) },
    ...STATES.map(({ value, name }) => ({ name, number: true, wide: !ON_PHONES.includes(value), show: (task: string | null) => cell(task, value) })),
  ];
}

/** The series of each task with anything to draw. The two answers may have been given in different intervals. */
function seriesByTask(timeline: Timeline, failures: Failures | undefined, intervals: number): Map<string | null, OutcomeSeries> {
  const none = Array<number>(intervals).fill(0);
  const found = new Map(timeline.tasks.map(({ task, done, failed }) => [task, { done, failed, retried: none, complete: true }]));

  const shift = failures ? Math.round((timeline.startTimestamp - failures.startTimestamp) / (timeline.step * 1000)) : 0;
  for (const { task, retried, complete } of failures?.tasks ?? []) {
    const aligned = none.map((_, at) => retried[at + shift] ?? 0);
    if (sum(aligned)) found.set(task, { done: none, failed: none, ...found.get(task), retried: aligned, complete });
  }
  return found;
}

function Charts({ timeline, byTask }: { timeline: Timeline; byTask: Map<string | null, OutcomeSeries> }) {
  const all = [...byTask.values()];
  if (!all.length) return <p class="empty">No attempt of a job that is still kept has ended in this period.</p>;

  const added = (name: "done" | "failed" | "retried"): number[] => all[0]![name].map((_, at) => sum(all.map((each) => each[name][at]!)));
  const whole = { done: added("done"), failed: added("failed"), retried: added("retried"), complete: all.every((each) => each.complete) };
  return (
    <>
      {all.length > 1 && <Outcomes title="All tasks" timeline={timeline} series={whole} />}
      <div class="charts">
        {[...byTask.keys()].sort().map((task) => (
          <Outcomes key={task} title={task ?? UNNAMED} timeline={timeline} series={byTask.get(task)!} />
        ))}
      </div>
      <p class="empty">
        A bar stands for {span(timeline.step * 1000)}. <i>Retried</i> counts the failed attempts of jobs that have not succeeded since. A job leaves the charts when you retry it, or when it is no longer kept.
      </p>
    </>
  );
}

export function TasksPage() {
  const [period, setPeriod] = useState<Period>("Hour");
  const { counts, failure } = useCounts();
  const timeline = useData<Timeline>(counts ? `job-timeline${query(PERIODS[period])}` : null, 10);
  const failures = useData<Failures>(counts ? `job-failures${query(PERIODS[period])}` : null, 10);
  const failing = useRef<Failures>(undefined); // It stays while another period loads, or the page would jump.
  failing.current = failures.data ?? failing.current;
  if (!counts) {
    return (
      <Page title="Tasks">
        <Waiting failure={failure} />
      </Page>
    );
  }

  const tasks = [...new Set(counts.map((each) => each.task))].sort();
  return (
    <Page title="Tasks">
      <FailingTasks tasks={failing.current?.tasks ?? []} />
      <div class="card">
        <Table caption="Jobs by task and state" columns={columns(counts)} rows={tasks} id={String} empty="There is no job." />
      </div>
      <div class="card">
        <Tabs label="Period" tabs={Object.keys(PERIODS).map((name) => ({ value: name, name }))} chosen={period} choose={(name) => setPeriod(name as Period)} />
        {timeline.data && <Failure text={timeline.failure ?? failures.failure} />}
        {timeline.data ? <Charts timeline={timeline.data} byTask={seriesByTask(timeline.data, failures.data, PERIODS[period].intervals)} /> : <Waiting failure={timeline.failure} />}
      </div>
    </Page>
  );
}
