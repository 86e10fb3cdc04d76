// A chain or a group as one thing: how far it has got, and its jobs.
import { useState } from "preact/hooks";
import { path, query } from "../api";
import { count } from "../format";
import type { JobBase, MemberList, Workflow } from "../types";
import { useData } from "../use";
import { STATES } from "./job";
import { jobColumns } from "./job-columns";
import { Failure, Waiting } from "./page";
import { Table } from "./table";
import { Tabs } from "./tabs";

const ENDS = ["done", "failed", "cancelled"] as const;
const PAGE = 25;

function Bar({ progress }: { progress: Workflow }) {
  const { total, done, failed, cancelled, unfinished } = progress;
  const text = `${count(done)} of ${count(total)} done, ${count(failed)} failed, ${count(cancelled)} cancelled, ${count(unfinished)} unfinished`;
  return (
    <>
      <div class="shares" role="progressbar" aria-label="Jobs that have ended" aria-valuemax={total} aria-valuenow={total - unfinished} aria-valuetext={text}>
        {ENDS.map((end) => progress[end] > 0 && <span key={end} class={end} style={{ width: `${(100 * progress[end]) / total}%` }} />)}
      </div>
      <p>{text}</p>
    </>
  );
}

function Members({ job, state, changed }: { job: JobBase; state: string; changed: () => void }) {
  const [cursors, setCursors] = useState<string[]>([]);
  const address = path("jobs", job.id, "members") + query({ queue: job.queue, group: job.group ?? undefined, state, limit: PAGE, after: cursors.at(-1) });
  const { data, failure, reload } = useData<MemberList>(address, 3);
  if (!data) return <Waiting failure={failure} />;

  return (
    <>
      <Failure text={failure} />
      <Table caption="The workflow's jobs, in their order" columns={jobColumns(() => (reload(), changed()), false)} rows={data.jobs} id={(each) => each.id} empty="There is no such job." />
      {(data.cursor || cursors.length > 0) && (
        <div class="buttons pager">
          <button type="button" disabled={!cursors.length} onClick={() => setCursors(cursors.slice(0, -1))}>
            Previous
          </button>
          <button type="button" disabled={!data.cursor} onClick={() => setCursors([...cursors, data.cursor!])}>
            Next
          </button>
        </div>
      )}
    </>
  );
}

export function WorkflowCard({ job, progress, changed }: { job: JobBase; progress: Workflow; changed: () => void }) {
  const [state, setState] = useState("");
  const totals: Record<string, number | undefined> = { "": progress.total, done: progress.done, failed: progress.failed, cancelled: progress.cancelled };
  const tabs = [{ value: "", name: "All" }, ...STATES].map((tab) => ({ ...tab, total: totals[tab.value] }));
  return (
    <section class="card" aria-label="Workflow">
      <h2>Workflow</h2>
      <Bar progress={progress} />
      <Tabs label="State" tabs={tabs} chosen={state} choose={setState} />
      <Members key={state} job={job} state={state} changed={changed} />
    </section>
  );
}
