// Failed or retrying jobs, grouped by task and error.
import { useState } from "preact/hooks";
import { get, query } from "../api";
import { serverNow } from "../clock";
import { count, span, sum } from "../format";
import { Bulk, type BulkOrder, actionsFor } from "../parts/bulk";
import { jobsWith, total, useCounts } from "../parts/job";
import { Failure, Page, Waiting } from "../parts/page";
import { type Column, Table } from "../parts/table";
import { Tabs } from "../parts/tabs";
import type { ErrorGroup, ErrorGroups } from "../types";
import { useLoaded } from "../use";

const TABS = [
  { value: "failed", name: "Failed" },
  { value: "retrying", name: "Retrying" },
];
const SHOWN = 200;

const keyOf = (group: ErrorGroup): string => `${group.task} ${group.error}`;
const ago = (timestamp: number): string => `${span(serverNow() - timestamp)} ago`;

/** The groups of the newest jobs. With `progress`, those of all: it is told how many have been read. */
async function load(state: string, signal: AbortSignal, progress?: (jobs: number) => void): Promise<ErrorGroups> {
  const groups = new Map<string, ErrorGroup>();
  let before = "";
  for (;;) {
    const page = await get<ErrorGroups>(`job-errors${query({ state, before })}`, signal);
    for (const older of page.errors) {
      const newer = groups.get(keyOf(older));
      groups.set(keyOf(older), newer ? { ...newer, count: newer.count + older.count, firstTimestamp: older.firstTimestamp } : older);
    }

    const errors = [...groups.values()].sort((one, other) => other.count - one.count);
    if (!progress || !page.cursor) return { ...page, errors };
    progress(sum(errors.map((each) => each.count)));
    before = page.cursor;
  }
}

function columns(state: string, isPartial: boolean, ask: (order: BulkOrder) => void): Column<ErrorGroup>[] {
  const filterOf = ({ task, error }: ErrorGroup) => ({ state, task: task ?? undefined, error });
  return [
    {
      name: "Error",
      show: (group) => (
        <>
          <a class="job mono" href={jobsWith(filterOf(group))}>
            {group.error}
          </a>
          <div class="muted">{group.task}</div>
        </>
      ),
    },
    { name: "Jobs", number: true, show: (group) => count(group.count) + (isPartial ? "+" : "") },
    { name: "First", number: true, wide: true, show: (group) => ago(group.firstTimestamp) },
    { name: "Last", number: true, wide: true, show: (group) => ago(group.lastTimestamp) },
    {
      name: "Action",
      changes: true,
      // Without a task, the filter would also match other groups.
      show: (group) =>
        group.task && (
          <div class="buttons">
            {actionsFor(state).map((action) => (
              <button key={action.verb} type="button" class="small" aria-label={`${action.verb} all${action.when}: ${keyOf(group)}`} onClick={() => ask({ action, target: filterOf(group), total: isPartial ? undefined : group.count })}>
                {action.verb} all{action.when}…
              </button>
            ))}
          </div>
        ),
    },
  ];
}

export function ErrorsPage() {
  const [state, setState] = useState("failed");
  const [read, setRead] = useState<number | null>(null); // A number once all jobs are to be grouped.
  const [order, ask] = useState<BulkOrder | null>(null);
  const { counts, reload: recount } = useCounts();

  const isWhole = read !== null;
  const { data, failure, reload } = useLoaded(`${state} ${isWhole}`, (signal) => load(state, signal, isWhole ? setRead : undefined), isWhole ? undefined : 10);
  const close = (hasRun: boolean): void => {
    ask(null);
    if (!hasRun) return;
    setRead(null);
    reload();
    recount();
  };

  return (
    <Page title="Errors">
      <div class="card">
        <Tabs label="State" tabs={TABS.map((tab) => ({ ...tab, total: counts && total(counts, tab.value) }))} chosen={state} choose={(next) => (setRead(null), setState(next))} />
        {data ? (
          <>
            <Failure text={failure} />
            {data.more && (
              <p class="toolbar">
                <span class="muted">Only the newest {count(sum(data.errors.map((each) => each.count)))} jobs are grouped here.</span>
                {data.cursor && (
                  <button type="button" class="small" onClick={() => setRead(0)}>
                    Group all
                  </button>
                )}
              </p>
            )}
            <Table caption="Errors, the most frequent first" columns={columns(state, data.more, ask)} rows={data.errors.slice(0, SHOWN)} id={keyOf} empty={`No ${state} job was found.`} />
            {data.errors.length > SHOWN && <p class="empty">There are {count(data.errors.length - SHOWN)} smaller groups.</p>}
          </>
        ) : (
          <Waiting failure={failure} text={read ? `Grouped ${count(read)} jobs…` : undefined} />
        )}
      </div>
      {order && <Bulk order={order} close={close} />}
    </Page>
  );
}
