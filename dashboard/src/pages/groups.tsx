// The consumer groups of a queue: how far behind they are, pausing, limiting, moving and deleting them.
import { useState } from "preact/hooks";
import { change, path } from "../api";
import { serverNow } from "../clock";
import { brief, limit, plain, several, span } from "../format";
import { Confirm } from "../parts/confirm";
import { Choice, Input } from "../parts/field";
import { Waiting } from "../parts/page";
import { type Column, Table } from "../parts/table";
import { to } from "../router";
import { server } from "../session";
import type { Group } from "../types";
import { type Loaded, useAction } from "../use";

const age = (group: Group): string => (group.oldestTimestamp === null ? "–" : span(serverNow() - group.oldestTimestamp));

function title({ name, paused, rateLimit }: Group) {
  return (
    <>
      {name} {paused && <span class="tag warn">paused</span>} {rateLimit !== null && <span class="tag">at most {limit(rateLimit)}</span>}
    </>
  );
}

function Limit({ queue, groups, reload }: { queue: string; groups: Group[]; reload: () => void }) {
  const [name, setName] = useState(groups[0]!.name);
  const [text, setText] = useState("");
  const [busy, run] = useAction();
  const submit = (event: Event): void => {
    event.preventDefault();
    void run(async () => {
      const { rateLimit } = await change<Group>("PATCH", path("queues", queue, "groups", name), { rateLimit: text.trim() || null });
      reload();
      return rateLimit === null ? `${name} has no rate limit` : `${name} gets at most ${limit(rateLimit)}`;
    });
  };
  return (
    <details>
      <summary>Limit a group's rate</summary>
      <form class="row" onSubmit={submit}>
        <Choice label="Group to limit" value={name} set={setName} options={groups.map((group) => [group.name, group.name])} />
        <Input label="Messages at most" value={text} set={setText} placeholder="50/s, 100/m or 10/h" />
        <button disabled={busy}>{text.trim() ? "Set the limit" : "Remove the limit"}</button>
      </form>
      <p class="hint">All its consumers share the limit. A listener with rate_limit= sets its own again when its app starts.</p>
    </details>
  );
}

function Seek({ queue, groups, reload }: { queue: string; groups: Group[]; reload: () => void }) {
  const [name, setName] = useState(groups[0]!.name);
  const [where, setWhere] = useState("time");
  const [when, setWhen] = useState("");
  const [busy, run] = useAction();
  const submit = (event: Event): void => {
    event.preventDefault();
    void run(async () => {
      const to = where === "time" ? `ts:${new Date(when).getTime()}` : where;
      const moved = await change<Group>("POST", path("queues", queue, "groups", name, "seek"), { to });
      reload();
      return `Moved ${name}: ${several(moved.lag, "message")} behind`;
    });
  };
  return (
    <details>
      <summary>Move a group</summary>
      <form class="row" onSubmit={submit}>
        <Choice label="Group" value={name} set={setName} options={groups.map((group) => [group.name, group.name])} />
        <Choice
          label="To"
          value={where}
          set={setWhere}
          options={[
            ["time", "a time"],
            ["earliest", "the oldest message"],
            ["latest", "behind the newest"],
          ]}
        />
        {where === "time" && <Input label="Messages stored from" type="datetime-local" value={when} set={setWhen} required />}
        <button disabled={busy}>Move</button>
      </form>
      <p class="hint">What it holds is given back. Messages behind the position come again; those before it do not.</p>
    </details>
  );
}

export function Groups({ queue, loaded }: { queue: string; loaded: Loaded<{ groups: Group[] }> }) {
  const { data, failure, reload } = loaded;
  const [asked, ask] = useState<Group | null>(null);
  const [busy, run] = useAction();
  const toggle = async ({ name, paused }: Group): Promise<string> => {
    await change("PATCH", path("queues", queue, "groups", name), { paused: !paused });
    reload();
    return paused ? `Resumed ${name}` : `Paused ${name}. Messages that its consumers have fetched are still handled`;
  };
  const remove = async (group: Group): Promise<string> => {
    await change("DELETE", path("queues", queue, "groups", group.name));
    reload();
    return `Deleted the group ${group.name}`;
  };
  const columns: Column<Group>[] = [
    { name: "Group", show: title },
    { name: "Backlog", number: true, show: (group) => brief(group.lag) },
    { name: "In flight", number: true, wide: true, show: (group) => brief(group.inFlight) },
    { name: "Retrying", number: true, wide: true, show: (group) => brief(group.retrying) },
    { name: "Oldest", number: true, show: age },
    { name: "Dead letters", wide: true, show: (group) => <a href={to("dead-letters", group.queue, group.name)}>look</a> },
    {
      name: "Pause",
      changes: true,
      show: (group) => (
        <button type="button" class="small" disabled={busy} onClick={() => void run(() => toggle(group))} aria-label={`${group.paused ? "Resume" : "Pause"} ${group.name}`}>
          {group.paused ? "Resume" : "Pause"}
        </button>
      ),
    },
    {
      name: "Delete",
      changes: true,
      wide: true,
      show: (group) => (
        <button type="button" class="small danger" onClick={() => ask(group)} aria-label={`Delete ${group.name}`}>
          Delete…
        </button>
      ),
    },
  ];
  return (
    <section class="card" aria-labelledby="groups">
      <h2 id="groups">Groups</h2>
      {data ? (
        <>
          <Table caption={`Groups of ${plain(queue)}`} columns={columns} rows={data.groups} id={(group) => group.name} empty="No group consumes this queue." />
          {data.groups.length > 0 && !server.value.readOnly && <Limit queue={queue} groups={data.groups} reload={reload} />}
          {data.groups.length > 0 && !server.value.readOnly && <Seek queue={queue} groups={data.groups} reload={reload} />}
        </>
      ) : (
        <Waiting failure={failure} />
      )}
      {asked && (
        <Confirm
          title={`Delete the group ${asked.name}?`}
          text={`It has ${several(asked.lag, "message")} before it. Its dead letters stay. This cannot be undone.`}
          verb="Delete it"
          yes={() => (ask(null), void run(() => remove(asked)))}
          no={() => ask(null)}
        />
      )}
    </section>
  );
}
