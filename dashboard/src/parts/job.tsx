// What the pages of jobs share: the counts, a job's link, its state, and what can be done to it.
import { useState } from "preact/hooks";
import { change, path, query } from "../api";
import { plain, sum } from "../format";
import { to } from "../router";
import { server } from "../session";
import type { JobBase, JobCount, JobFilter } from "../types";
import { useAction, useData } from "../use";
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

interface Props {
  job: JobBase;
  changed: () => void;
  /** Given on the job's own page, where the buttons are larger and it can be deleted. */
  deleted?: () => void;
}

export function JobButtons({ job, changed, deleted }: Props) {
  const [asked, ask] = useState<"cancel" | "delete" | null>(null);
  const [busy, run] = useAction();
  if (server.value.readOnly) return null;

  const [name, size] = [titleOf(job), deleted ? "" : "small"];
  const act = (method: "POST" | "DELETE", step: string[], said: string, then?: () => void) => (): void => {
    ask(null);
    void run(async () => {
      await change(method, path("jobs", job.id, ...step) + where(job));
      then?.();
      return said;
    });
  };
  return (
    <div class="buttons">
      {job.state === "failed" && (
        <button type="button" class={size} disabled={busy} aria-label={`Retry ${name}`} onClick={act("POST", ["retry"], `${name} will run again`, changed)}>
          Retry
        </button>
      )}
      {job.state === "failed" && deleted && (
        <button type="button" class="danger" disabled={busy} onClick={() => ask("delete")}>
          Delete…
        </button>
      )}
      {["waiting", "running", "retrying"].includes(job.state) && (
        <button type="button" class={`${size} danger`} disabled={busy} aria-label={`Cancel ${name}`} onClick={() => ask("cancel")}>
          Cancel…
        </button>
      )}
      {asked === "cancel" && (
        <Confirm title={`Cancel ${name}?`} text={`The job ${job.id} and the steps after it will not run. What it has done stays.`} verb="Cancel the job" keep="Keep it" yes={act("POST", ["cancel"], `Cancelled ${name}`, changed)} no={() => ask(null)} />
      )}
      {asked === "delete" && <Confirm title={`Delete ${name}?`} text="It leaves the failed jobs and the dead letters, and cannot be retried." verb="Delete it" yes={act("DELETE", [], `Deleted ${name}`, deleted)} no={() => ask(null)} />}
    </div>
  );
}
