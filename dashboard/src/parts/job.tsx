// What the pages of jobs share: the counts, a job's link, its state, and what can be done to it.
import { useState } from "preact/hooks";
import { change, path, query } from "../api";
import { serverNow } from "../clock";
import { plain, several, sum } from "../format";
import { to } from "../router";
import { server } from "../session";
import type { BulkResult, JobBase, JobCount, JobFilter, Workflow } from "../types";
import { say, useAction, useData } from "../use";
import { Confirm } from "./confirm";

const where = (job: JobBase): string => query({ queue: job.queue, group: job.group ?? undefined });
const TONES = { waiting: "", running: "active", retrying: "warn", done: "good", failed: "wrong", cancelled: "" };

export const STATES = ["Running", "Waiting", "Retrying", "Failed", "Done", "Cancelled"].map((name) => ({ value: name.toLowerCase(), name }));

/** The address of the list of the jobs that match. */
export const jobsWith = (filter: JobFilter): string => to("jobs") + query(filter);

/** The end of an id, since those of one queue all begin alike. */
export const shortId = (id: string): string => (id.length > 16 ? `…${id.slice(-8)}` : id);

/** The counts of one queue or of all. There are none while the server cannot count. */
export function useCounts(queue?: string) {
  const { data, failure, reload } = useData<{ counts: JobCount[] }>(`job-counts${query({ queue })}`, 3);
  return { counts: failure ? undefined : data?.counts, failure, reload };
}

/** The number of jobs in a state and of a task. Each may be left out. */
export function total(counts: JobCount[], state?: string, task?: string | null): number {
  const matching = counts.filter((each) => (!state || each.state === state) && (task === undefined || each.task === task));
  return sum(matching.map((each) => each.count));
}

export const titleOf = (job: JobBase): string => job.task ?? `A job of ${plain(job.queue)}`;

export const StateTag = ({ job }: { job: JobBase }) => <span class={`tag ${TONES[job.state]}`}>{job.state}</span>;

export function JobLink({ job }: { job: JobBase }) {
  return (
    <a class="job" href={to("jobs", job.id) + where(job)}>
      {titleOf(job)}
    </a>
  );
}

/** The address of a job's workflow. It names no queue, since the last step may be in another. */
export const workflowOf = (job: JobBase): string => to("jobs", job.workflowId ?? job.id) + query({ group: job.group ?? undefined });

/** Marks a job of a chain or a group, and leads to that workflow. */
export function WorkflowTag({ job }: { job: JobBase }) {
  if (!job.workflowId) return null;
  return (
    <a class="tag" href={workflowOf(job)}>
      {job.workflowId === job.id ? "workflow" : "in a workflow"}
    </a>
  );
}

/** The time before which a delayed, postponed or retrying job does not start, or 0. */
export const nextStart = (job: JobBase): number => job.retryTimestamp ?? (job.state === "waiting" ? job.dueTimestamp : null) ?? 0;

interface Props {
  job: JobBase & { workflow?: Workflow | null };
  changed: () => void;
  /** Given on the job's own page, where the buttons are larger and it can be deleted. */
  deleted?: () => void;
}

export function JobButtons({ job, changed, deleted }: Props) {
  const [asked, ask] = useState<"cancel" | "delete" | null>(null);
  const [busy, run] = useAction();
  if (server.value.readOnly) return null;

  const isWorkflow = job.workflowId === job.id;
  const [name, size] = [isWorkflow ? `the workflow of ${titleOf(job)}` : titleOf(job), deleted ? "" : "small"];
  // Of a dropped job only the reason is left, so there is nothing to retry or delete.
  const hasFailed = job.state === "failed" && !job.error?.startsWith("it was dropped");
  const mayRetry = hasFailed || Boolean(job.workflow?.failed);
  const mayCancel = ["waiting", "running", "retrying"].includes(job.state) || Boolean(job.workflow?.unfinished);
  const mayRun = ["waiting", "retrying"].includes(job.state) && (nextStart(job) > serverNow() || (job.state === "retrying" && !job.retryTimestamp));

  const act = (method: "POST" | "DELETE", step: string[], said: string, then?: () => void) => (): void => {
    ask(null);
    void run(async () => {
      if (isWorkflow && step[0] === "cancel") say(`Cancelling ${name}…`);
      await change(method, path("jobs", job.id, ...step) + where(job));
      then?.();
      return said;
    });
  };
  const retryWorkflow = (): void =>
    void run(async () => {
      say(`Retrying the failed jobs of ${name}…`);
      const result = await change<BulkResult>("POST", "job-retries", { queue: job.queue, group: job.group, ids: [job.id] });
      changed();
      if (!result.changed) throw new Error("No job was retried: the failed ones have left no dead letter, or other jobs hold their unique keys");
      return `${several(result.changed, "job")} will run again`;
    });

  const cancelled = isWorkflow ? `No unfinished job of the workflow ${job.id} will run.` : `The job ${job.id} and the steps after it will not run.`;
  return (
    <div class="buttons">
      {busy && isWorkflow && <progress class="working" aria-label="Working" />}
      {mayRun && (
        <button type="button" class={size} disabled={busy} aria-label={`Run now: ${titleOf(job)}`} onClick={act("POST", ["run"], `${titleOf(job)} is due now`, changed)}>
          Run now
        </button>
      )}
      {mayRetry && (
        <button type="button" class={size} disabled={busy} aria-label={`Retry ${name}`} onClick={isWorkflow ? retryWorkflow : act("POST", ["retry"], `${name} will run again`, changed)}>
          {isWorkflow ? "Retry the workflow" : "Retry"}
        </button>
      )}
      {hasFailed && deleted && (
        <button type="button" class="danger" disabled={busy} onClick={() => ask("delete")}>
          Delete…
        </button>
      )}
      {mayCancel && (
        <button type="button" class={`${size} danger`} disabled={busy} aria-label={`Cancel ${name}`} onClick={() => ask("cancel")}>
          {isWorkflow ? "Cancel the workflow…" : "Cancel…"}
        </button>
      )}
      {asked === "cancel" && (
        <Confirm title={`Cancel ${name}?`} text={`${cancelled} What it has done stays.`} verb={isWorkflow ? "Cancel all its jobs" : "Cancel the job"} keep="Keep it" yes={act("POST", ["cancel"], `Cancelled ${name}`, changed)} no={() => ask(null)} />
      )}
      {asked === "delete" && <Confirm title={`Delete ${titleOf(job)}?`} text="It leaves the failed jobs and the dead letters, and cannot be retried." verb="Delete it" yes={act("DELETE", [], `Deleted ${titleOf(job)}`, deleted)} no={() => ask(null)} />}
    </div>
  );
}
