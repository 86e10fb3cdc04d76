// All queues, with what happens in them now.
import { useState } from "preact/hooks";
import { change } from "../api";
import { brief, plain, rate } from "../format";
import { useLive } from "../live";
import { lostIn } from "../parts/books";
import { Input } from "../parts/field";
import { FullAlerts, FullTag, Limits } from "../parts/limits";
import { Page, Waiting } from "../parts/page";
import { type Column, Table } from "../parts/table";
import { go, to } from "../router";
import type { Queue, QueueRate } from "../types";
import { useAction } from "../use";
import { type Backlogged, isInternal, useBacklogs, useNamespaces } from "../queues";
import { has, server } from "../session";

function columns(queues: Backlogged[], rates: Map<string, QueueRate>): Column<Backlogged>[] {
  const lost: Column<Backlogged> = { name: "Dropped work", number: true, wide: true, show: ({ counts }) => <span class={lostIn(counts) ? "lost" : undefined}>{brief(lostIn(counts))}</span> };
  const moving: Column<Backlogged>[] = [
    { name: "Stored/s", number: true, wide: true, show: (queue) => rate(rates.get(queue.name)?.stored ?? 0) },
    { name: "Settled/s", number: true, wide: true, show: (queue) => rate(rates.get(queue.name)?.settled ?? 0) },
  ];
  return [
    {
      name: "Queue",
      show: (queue) => (
        <>
          <a href={to("queues", queue.name)}>{plain(queue.name)}</a> <FullTag of={queue} />
        </>
      ),
    },
    { name: "Backlog", number: true, show: (queue) => brief(queue.unsettled) },
    { name: "Messages", number: true, show: (queue) => brief(queue.messages) },
    ...(has("rates") ? moving : []),
    ...(queues.some((queue) => lostIn(queue.counts)) ? [lost] : []),
    { name: "Delayed", number: true, wide: true, show: (queue) => brief(queue.delayed) },
    { name: "Partitions", number: true, wide: true, show: (queue) => queue.partitions },
    { name: "Groups", show: (queue) => queue.groups.join(", ") },
  ];
}

function Create({ made }: { made: () => void }) {
  const [name, setName] = useState("");
  const [partitions, setPartitions] = useState("1");
  const [busy, run] = useAction();
  const submit = (event: Event): void => {
    event.preventDefault();
    void run(async () => {
      const { name: full } = await change<Queue>("POST", "queues", { name: name.trim(), partitions: Number(partitions) });
      made();
      go("queues", full);
      return `Created ${plain(full)}`;
    });
  };
  return (
    <details class="card">
      <summary>
        <h2>Create a queue</h2>
      </summary>
      <form class="row" onSubmit={submit}>
        <Input label="Name" value={name} set={setName} required grow />
        <Input label="Partitions" type="number" min="1" value={partitions} set={setPartitions} required />
        <button class="main" disabled={busy}>
          Create
        </button>
      </form>
    </details>
  );
}

export function QueuesPage() {
  const { data, failure, reload } = useBacklogs();
  const limited = [...useNamespaces(data), ...(data ?? [])];
  const { newest } = useLive();
  const [sought, setSought] = useState("");
  const rates = new Map((newest?.busy ?? []).map((each) => [each.name, each]));
  const found = data?.filter((queue) => queue.name.toLowerCase().includes(sought.toLowerCase()));
  const rows = found?.filter((queue) => !isInternal(queue.name));
  const internal = found?.filter((queue) => isInternal(queue.name)) ?? [];
  return (
    <Page title="Queues">
      <FullAlerts among={limited} />
      <div class="card">
        <div class="row above-table">
          <Input label="Name contains" value={sought} set={setSought} />
        </div>
        {rows ? (
          <Table caption="Queues" columns={columns(rows, rates)} rows={rows} id={(queue) => queue.name} empty="There is no such queue." />
        ) : (
          <Waiting failure={failure} />
        )}
      </div>
      <Limits among={limited} />
      {internal.length > 0 && (
        <details class="card">
          <summary>
            <h2>Internal queues</h2> <span class="tag">{internal.length}</span>
          </summary>
          <Table caption="Internal queues" columns={columns(internal, rates)} rows={internal} id={(queue) => queue.name} empty="" />
        </details>
      )}
      {!server.value.readOnly && <Create made={reload} />}
    </Page>
  );
}
