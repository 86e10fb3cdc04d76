// The tasks whose jobs fail, and since when. This counts attempts, so it does not wait for a job to run out of them.
import { serverNow } from "../clock";
import { span, time } from "../format";
import type { TaskFailures } from "../types";
import { jobsWith } from "./job";
import { type Column, Table } from "./table";

const CLOSE_MS = 10_000;

const beginning = (task: TaskFailures): number | null => task.failingSinceTimestamp ?? task.retryingSinceTimestamp;

function Since({ at, task }: { at: number; task: TaskFailures }) {
  // However many jobs were left unread, the failures cannot have begun before the success that they follow.
  const followsSuccess = at === task.failingSinceTimestamp && at - (task.lastSuccessTimestamp ?? 0) < CLOSE_MS;
  return (
    <>
      since {time(at)}
      {!task.complete && !followsSuccess && " or earlier"} <span class="muted whole">({span(serverNow() - at)})</span>
    </>
  );
}

function verdict(task: TaskFailures) {
  const { failingSinceTimestamp: failing, retryingSinceTimestamp: retrying } = task;
  return (
    <>
      {failing !== null && (
        <div>
          <span class="tag wrong">every attempt</span> <Since at={failing} task={task} />
        </div>
      )}
      {retrying !== null && (failing === null || retrying < failing) && (
        <div>
          <span class="tag warn">some jobs</span> <Since at={retrying} task={task} />
        </div>
      )}
    </>
  );
}

const ago = (at: number | null): string => (at === null ? "none kept" : `${span(serverNow() - at)} ago`);

const columns: Column<TaskFailures>[] = [
  {
    name: "Task",
    show: ({ task, error, retryingSinceTimestamp }) => (
      <>
        <a class="job" href={jobsWith({ task, state: retryingSinceTimestamp === null ? "failed" : "retrying" })}>
          {task}
        </a>
        <span class="remark mono muted">{error}</span>
      </>
    ),
  },
  { name: "Fails", show: verdict },
  { name: "Last failure", number: true, wide: true, show: (task) => ago(task.lastFailureTimestamp) },
  { name: "Last success", number: true, wide: true, show: (task) => ago(task.lastSuccessTimestamp) },
];

/** Nothing is shown while no task fails. Those that fail every attempt come first, and then the latest. */
export function FailingTasks({ tasks }: { tasks: TaskFailures[] }) {
  const isPartly = (task: TaskFailures): number => Number(task.failingSinceTimestamp === null);
  const rows = tasks.filter((task) => beginning(task) !== null).sort((one, other) => isPartly(one) - isPartly(other) || beginning(other)! - beginning(one)!);
  if (!rows.length) return null;

  return (
    <section class="card" aria-labelledby="failing">
      <h2 id="failing">Failing tasks</h2>
      <Table caption="Since when each task fails" columns={columns} rows={rows} id={(each) => each.task} empty="" />
    </section>
  );
}
