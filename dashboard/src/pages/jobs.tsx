// The jobs that match a filter, the newest first, and what can be done to several at once.
import { useState } from "preact/hooks";
import { get, query } from "../api";
import { serverNow } from "../clock";
import { count } from "../format";
import { ACTIONS, type Action, Bulk, type BulkOrder, actionsFor } from "../parts/bulk";
import { Input } from "../parts/field";
import { STATES, nextStart, total, useCounts } from "../parts/job";
import { jobColumns } from "../parts/job-columns";
import { Failure, Page, Waiting } from "../parts/page";
import { Table } from "../parts/table";
import { Tabs } from "../parts/tabs";
import { go, place, remember } from "../router";
import { server } from "../session";
import type { JobFilter, JobList, JobSummary } from "../types";
import { useLoaded } from "../use";

const FIELDS = ["state", "task", "queue", "error", "search"];
/** How many jobs the server compares in one request. */
const SEARCHED = 5000;

const keyOf = (job: JobSummary): string => `${job.queue} ${job.group} ${job.id}`;
const filterOf = (entries: [string, string][]): JobFilter => Object.fromEntries(entries.filter(([name, value]) => value && FIELDS.includes(name)));
const isSearch = (filter: JobFilter): boolean => Boolean(filter.search || filter.error);

/** One page. A search goes on until it has found a job, and tells `progress` how many requests found none. */
async function load(filter: JobFilter, before: string | undefined, signal: AbortSignal, progress: (steps: number) => void, steps = 0): Promise<JobList> {
  progress(steps);
  const page = await get<JobList>(`jobs${query({ ...filter, before })}`, signal);
  return page.jobs.length || !page.cursor ? page : load(filter, page.cursor, signal, progress, steps + 1);
}

function FilterForm({ filter, tasks, apply }: { filter: JobFilter; tasks: string[]; apply: (changes: JobFilter) => void }) {
  const [task, setTask] = useState(filter.task ?? "");
  const [queue, setQueue] = useState(filter.queue ?? "");
  const [search, setSearch] = useState(filter.search ?? "");
  const [id, setId] = useState("");
  const submit = (event: Event): void => {
    event.preventDefault();
    if (id.trim()) go("jobs", id.trim());
    else apply({ task: task.trim(), queue: queue.trim(), search: search.trim() });
  };

  return (
    <form class="row" role="search" onSubmit={submit}>
      <Input label="Task" value={task} set={setTask} placeholder="module.function" list="tasks" />
      <datalist id="tasks">
        {tasks.map((name) => (
          <option key={name} value={name} />
        ))}
      </datalist>
      <Input label="Queue" value={queue} set={setQueue} />
      <Input label="Contains" value={search} set={setSearch} placeholder="argument or error" />
      <Input label="Or a job's id" value={id} set={setId} />
      <button>Find</button>
    </form>
  );
}

function Toolbar({ filter, matching, ticked, ask }: { filter: JobFilter; matching?: number; ticked: JobSummary[]; ask: (order: BulkOrder) => void }) {
  const forAll = actionsFor(filter.state);
  const fits = (action: Action, job: JobSummary): boolean => action.states.includes(job.state) && (action !== ACTIONS.run || job.state === "retrying" || nextStart(job) > serverNow());
  const forTicked = Object.values(ACTIONS).map((action) => ({ action, jobs: ticked.filter((job) => fits(action, job)) }));
  // Of the waiting jobs, only the delayed ones can be run now, and nobody has counted those.
  const totalFor = (action: Action): number | undefined => (action === ACTIONS.run && filter.state === "waiting" ? undefined : matching);
  return (
    <div class="toolbar">
      {forTicked
        .filter(({ action }) => !filter.state || forAll.includes(action))
        .map(({ action, jobs }) => (
          <button key={action.verb} type="button" class="small" disabled={!jobs.length} onClick={() => ask({ action, target: jobs, total: jobs.length })}>
            {action.verb} {jobs.length || ""} selected{action.when}…
          </button>
        ))}
      {forAll.map((action) => (
        <button key={action.verb} type="button" class="small" onClick={() => ask({ action, target: filter, total: totalFor(action) })}>
          {action.verb} all {totalFor(action) === undefined ? "that match" : count(matching!)}
          {action.when}…
        </button>
      ))}
      {ticked.length > 0 && <span class="tag warn">updates paused</span>}
    </div>
  );
}

function Pager({ page, cursors, turn }: { page: JobList; cursors: string[]; turn: (cursors: string[]) => void }) {
  return (
    <>
      {page.more && !page.cursor && (
        <p class="empty">
          Only the newest jobs were searched. Give an id, or search further with <code>oms job list --scan</code>.
        </p>
      )}
      {(page.cursor || cursors.length > 0) && (
        <div class="buttons pager">
          <button type="button" disabled={!cursors.length} onClick={() => turn(cursors.slice(0, -1))}>
            Newer
          </button>
          <button type="button" disabled={!page.cursor} onClick={() => turn([...cursors, page.cursor!])}>
            Older
          </button>
        </div>
      )}
    </>
  );
}

function Jobs({ filter, matching, changed }: { filter: JobFilter; matching?: number; changed: () => void }) {
  const [cursors, setCursors] = useState<string[]>([]);
  const [steps, setSteps] = useState(0);
  const [held, hold] = useState<{ page: JobList; ticked: JobSummary[] } | null>(null); // Rows stand still while some are ticked.
  const [order, ask] = useState<BulkOrder | null>(null);
  const { data, failure, reload } = useLoaded(cursors.join(), (signal) => load(filter, cursors.at(-1), signal, setSteps), isSearch(filter) ? undefined : 3);

  const page = held?.page ?? data;
  if (!page) return <Waiting failure={failure} text={steps ? `Searching… none among about ${count(steps * SEARCHED)} jobs so far` : undefined} />;

  const refresh = (): void => {
    hold(null);
    reload();
    changed();
  };
  const ticked = held?.ticked ?? [];
  const mayChange = !server.value.readOnly && page.jobs.length > 0 && (!filter.state || actionsFor(filter.state).length > 0);
  const ticks = { ticked, name: (job: JobSummary) => job.id, set: (jobs: JobSummary[]) => hold(jobs.length ? { page, ticked: jobs } : null) };
  const isAllShown = !page.more && !cursors.length;

  return (
    <>
      <Failure text={failure} />
      {mayChange && <Toolbar filter={filter} matching={isAllShown ? page.jobs.length : matching} ticked={ticked} ask={ask} />}
      <Table caption="Jobs, the newest first" columns={jobColumns(refresh, true)} rows={page.jobs} id={keyOf} ticks={mayChange ? ticks : undefined} empty={isAllShown ? "There is no such job." : "No more were found."} />
      <Pager page={page} cursors={cursors} turn={(next) => (hold(null), setCursors(next))} />
      {order && <Bulk order={order} close={(hasRun) => (ask(null), hasRun && refresh())} />}
    </>
  );
}

export function JobsPage() {
  const [filter, setFilter] = useState(() => filterOf([...place.value.query]));
  const { counts, failure, reload } = useCounts(filter.queue);
  const apply = (changes: JobFilter): void => {
    const next = filterOf(Object.entries({ ...filter, ...changes }));
    remember(next);
    setFilter(next);
  };

  const matching = (state?: string): number | undefined => (counts && !isSearch(filter) ? total(counts, state, filter.task) : undefined);
  const tabs = [{ value: "", name: "All" }, ...STATES].map((tab) => ({ ...tab, total: matching(tab.value) }));
  const tasks = [...new Set(counts?.flatMap((each) => each.task ?? []))];

  return (
    <Page title="Jobs">
      <div class="card">
        <Tabs label="State" tabs={tabs} chosen={filter.state ?? ""} choose={(state) => apply({ state })} />
        {failure && <p class="muted">No counts: {failure}</p>}
        <FilterForm filter={filter} tasks={tasks} apply={apply} />
        {filter.error && (
          <p class="toolbar">
            <span>
              With the error <code>{filter.error}</code>
            </span>
            <button type="button" class="small" onClick={() => apply({ error: "" })}>
              Any error
            </button>
          </p>
        )}
        <Jobs key={filter} filter={filter} matching={matching(filter.state)} changed={reload} />
      </div>
    </Page>
  );
}
