// Schedules: when each sends next, running, pausing and deleting them.
import { useState } from "preact/hooks";
import { change, path } from "../api";
import { serverNow } from "../clock";
import { brief, plain, span, time } from "../format";
import { Confirm } from "../parts/confirm";
import { Failure, Page, Waiting } from "../parts/page";
import { type Column, Table } from "../parts/table";
import { to } from "../router";
import type { Schedule } from "../types";
import { useAction, useData } from "../use";

function rule({ cron, zone, every }: Schedule) {
  if (every !== null) return `every ${every < 60 ? `${every} s` : span(every * 1000)}`;
  return (
    <>
      <span class="mono whole">{cron}</span> <span class="muted wide">{zone}</span>
    </>
  );
}

function next({ paused, nextTimestamp }: Schedule) {
  if (paused) return <span class="tag warn">paused</span>;
  if (nextTimestamp === null) return <span class="tag">finished</span>;
  return (
    <>
      <span class="whole">in {span(nextTimestamp - serverNow())}</span> <span class="muted wide">({time(nextTimestamp)})</span>
    </>
  );
}

export function SchedulesPage() {
  const { data, failure, reload } = useData<{ schedules: Schedule[] }>("schedules", 3);
  const [asked, ask] = useState<Schedule | null>(null);
  const [busy, run] = useAction();
  const toggle = async ({ name, paused }: Schedule): Promise<string> => {
    await change("PATCH", path("schedules", name), { paused: !paused });
    reload();
    return `${paused ? "Resumed" : "Paused"} the schedule ${name}`;
  };
  const now = async ({ name, queue }: Schedule): Promise<string> => {
    await change("POST", path("schedules", name, "run"));
    return `Sent the message of ${name} to ${plain(queue)}`;
  };
  const remove = async ({ name }: Schedule): Promise<string> => {
    await change("DELETE", path("schedules", name));
    reload();
    return `Deleted the schedule ${name}`;
  };
  const columns: Column<Schedule>[] = [
    { name: "Schedule", show: (each) => each.name },
    { name: "Queue", wide: true, show: (each) => <a href={to("queues", each.queue)}>{plain(each.queue)}</a> },
    { name: "When", wide: true, show: rule },
    { name: "Next", show: next },
    { name: "Sent", number: true, wide: true, show: (each) => `${brief(each.sent)}${each.count === null ? "" : ` of ${brief(each.count)}`}` },
    {
      name: "Run",
      changes: true,
      show: (each) => (
        <button type="button" class="small" disabled={busy} onClick={() => void run(() => now(each))} aria-label={`Run now: ${each.name}`}>
          Run now
        </button>
      ),
    },
    {
      name: "Pause",
      changes: true,
      show: (each) =>
        !each.over && (
          <button type="button" class="small" disabled={busy} onClick={() => void run(() => toggle(each))} aria-label={`${each.paused ? "Resume" : "Pause"} ${each.name}`}>
            {each.paused ? "Resume" : "Pause"}
          </button>
        ),
    },
    {
      name: "Delete",
      changes: true,
      wide: true,
      show: (each) => (
        <button type="button" class="small danger" onClick={() => ask(each)} aria-label={`Delete ${each.name}`}>
          Delete…
        </button>
      ),
    },
  ];
  return (
    <Page title="Schedules">
      {data ? (
        <div class="card">
          <Failure text={failure} />
          {data.schedules.map(({ name, problem }) => problem && <Failure key={name} text={`${name} cannot send: ${problem}`} />)}
          <Table caption="Schedules" columns={columns} rows={data.schedules} id={(each) => each.name} empty="There is no schedule." />
        </div>
      ) : (
        <Waiting failure={failure} />
      )}
      {asked && (
        <Confirm
          title={`Delete the schedule ${asked.name}?`}
          text="What it has sent stays. An app that declares it creates it again at its next start."
          verb="Delete it"
          yes={() => (ask(null), void run(() => remove(asked)))}
          no={() => ask(null)}
        />
      )}
    </Page>
  );
}
