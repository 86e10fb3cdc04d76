// Each task's jobs: how many are in each state, and how many were done or failed over time.
import { useState } from "preact/hooks";
import { query } from "../api";
import { count, span, sum } from "../format";
import { STATES, jobsWith, total, useCounts } from "../parts/job";
import { Outcomes } from "../parts/outcomes";
import { Failure, Page, Waiting } from "../parts/page";
import { type Column, Table } from "../parts/table";
import { Tabs } from "../parts/tabs";
import type { JobCount, TaskSeries, Timeline } from "../types";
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

function Charts({ timeline }: { timeline: Timeline }) {
  const { tasks } = timeline;
  if (!tasks.length) return <p class="empty">No job that is still kept has ended in this period.</p>;

  const added = (of: (series: TaskSeries) => number[]): number[] => of(tasks[0]!).map((_, at) => sum(tasks.map((each) => of(each)[at]!)));
  return (
    <>
      {tasks.length > 1 && <Outcomes title="All tasks" timeline={timeline} series={{ done: added((each) => each.done), failed: added((each) => each.failed) }} />}
      <div class="charts">
        {tasks.map((each) => (
          <Outcomes key={each.task} title={each.task ?? UNNAMED} timeline={timeline} series={each} />
        ))}
      </div>
      <p class="empty">A bar stands for {span(timeline.step * 1000)}. A job leaves the charts when it is retried or no longer kept.</p>
    </>
  );
}

export function TasksPage() {
  const [period, setPeriod] = useState<Period>("Hour");
  const { counts, failure } = useCounts();
  const timeline = useData<Timeline>(counts ? `job-timeline${query(PERIODS[period])}` : null, 10);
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
      <div class="card">
        <Table caption="Jobs by task and state" columns={columns(counts)} rows={tasks} id={String} empty="There is no job." />
      </div>
      <div class="card">
        <Tabs label="Period" tabs={Object.keys(PERIODS).map((name) => ({ value: name, name }))} chosen={period} choose={(name) => setPeriod(name as Period)} />
        {timeline.data && <Failure text={timeline.failure} />}
        {timeline.data ? <Charts timeline={timeline.data} /> : <Waiting failure={timeline.failure} />}
      </div>
    </Page>
  );
}
