// Retrying, cancelling or hastening many jobs: the question, the progress and the result. The page drives the steps.
import { useEffect, useRef, useState } from "preact/hooks";
import { change } from "../api";
import { count, plain, several } from "../format";
import type { BulkResult, JobBase, JobFilter } from "../types";
import { reason } from "../use";
import { Confirm, Dialog } from "./confirm";
import { Failure } from "./page";

export const ACTIONS = {
  retry: { verb: "Retry", when: "", doing: "Retrying", done: "Retried", path: "job-retries", states: ["failed"], effect: "Each runs again, with all its attempts.", skips: ", or without a dead letter, or with a unique key that another job holds" },
  run: { verb: "Run", when: " now", doing: "Bringing forward", done: "Brought forward", path: "job-runs", states: ["waiting", "retrying"], effect: "Each starts as soon as a worker is free, without the rest of its delay or back-off.", skips: ", or due already, or debounced, or behind an earlier step" },
  cancel: { verb: "Cancel", when: "", doing: "Cancelling", done: "Cancelled", path: "job-cancellations", states: ["waiting", "running", "retrying"], effect: "They and the steps after them will not run. This cannot be undone.", skips: "" },
};

export type Action = (typeof ACTIONS)["retry"];

export interface BulkOrder {
  action: Action;
  /** The ticked jobs, or all that match a filter. */
  target: JobBase[] | JobFilter;
  /** How many they are, if that is known. */
  total?: number;
}

export const actionsFor = (state: string | undefined): Action[] => Object.values(ACTIONS).filter((each) => each.states.includes(state ?? ""));

async function* steps({ action, target }: BulkOrder): AsyncGenerator<BulkResult> {
  if (Array.isArray(target)) {
    const places = new Map(target.map(({ queue, group }) => [`${queue} ${group}`, { queue, group }]));
    for (const { queue, group } of places.values()) {
      const ids = target.filter((job) => job.queue === queue && job.group === group).map((job) => job.id);
      yield await change<BulkResult>("POST", action.path, { queue, group, ids });
    }
    return;
  }

  let before: string | null = "";
  while (before !== null) {
    const step: BulkResult = await change("POST", action.path, { ...target, all: true, before });
    before = step.cursor;
    yield step;
  }
}

function described({ action, target }: BulkOrder): string {
  if (Array.isArray(target)) {
    const workflows = action === ACTIONS.run ? 0 : target.filter((job) => job.workflowId === job.id).length;
    return workflows ? `This includes all the jobs of ${several(workflows, "workflow")}. ` : "";
  }

  const { state, task, queue, error, search } = target;
  const parts = [`These are all ${state} jobs`, task && `of ${task}`, queue && `in ${plain(queue)}`, error && `with the error “${error}”`, search && `that contain “${search}”`];
  return `${parts.filter(Boolean).join(" ")}, including any that have arrived by the time you confirm. `;
}

function Progress({ order, close }: { order: BulkOrder; close: () => void }) {
  const [sum, setSum] = useState<BulkResult>({ changed: 0, skipped: 0, more: false, cursor: null });
  const [failure, setFailure] = useState<string>();
  const [ended, setEnded] = useState(false);
  const stopped = useRef(false);
  const stop = (): void => void (stopped.current = true);

  useEffect(() => {
    const run = async (): Promise<void> => {
      for await (const step of steps(order)) {
        setSum((before) => ({ ...step, changed: before.changed + step.changed, skipped: before.skipped + step.skipped }));
        if (stopped.current) return;
      }
    };
    run()
      .catch((cause) => setFailure(`Stopped, perhaps after a few more: ${reason(cause)}`))
      .finally(() => setEnded(true));
    return stop;
  }, []);

  const { action, total } = order;
  const handled = sum.changed + sum.skipped;
  return (
    <Dialog title={ended ? `${action.done} ${several(sum.changed, "job")}` : `${action.doing} jobs…`} close={close}>
      {!ended && <progress aria-label="Progress" {...(total ? { value: handled, max: total } : {})} />}
      <div role="status">
        {!ended && <p>{total ? `${count(handled)} of ${count(total)}` : count(handled)} so far. Leaving this page stops it.</p>}
        {sum.skipped > 0 && <p>Skipped {count(sum.skipped)}: no longer in that state, or of a task that the app does not declare{action.skips}.</p>}
        {ended && sum.more && <p>{sum.cursor ? "The others were left as they are." : "This system has no index, so older jobs were not searched."}</p>}
      </div>
      <Failure text={failure} />
      <div class="buttons">
        <button type="button" autofocus onClick={ended ? close : stop}>
          {ended ? "Close" : "Stop"}
        </button>
      </div>
    </Dialog>
  );
}

export function Bulk({ order, close }: { order: BulkOrder; close: (hasRun: boolean) => void }) {
  const [confirmed, setConfirmed] = useState(false);
  if (confirmed) return <Progress order={order} close={() => close(true)} />;

  const { action, total } = order;
  const jobs = total === undefined ? "all matching jobs" : several(total, "job");
  return <Confirm title={`${action.verb} ${jobs}${action.when}?`} text={described(order) + action.effect} verb={`${action.verb} ${jobs}${action.when}`} keep="Leave them" yes={() => setConfirmed(true)} no={() => close(false)} />;
}
