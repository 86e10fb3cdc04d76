// Where the messages of a queue and of each of its groups went. Each column adds up to what was accepted.
import { count } from "../format";
import type { Group, MessageCounts, Queue } from "../types";
import { type Column, Table } from "./table";

/** The reasons for which work was lost: a consumer would otherwise have received it. */
const LOST: Record<string, string> = {
  expired: "expired before delivery",
  retention: "deleted by retention",
  purged: "purged",
  skipped: "skipped by a moved or new group",
  group_deleted: "their group was deleted",
  unrecorded: "deleted by an earlier release",
};
const HARMLESS: Record<string, string> = {
  cancelled: "cancelled",
  filtered: "not meant for the group",
  compacted: "replaced by a newer one",
  aborted: "their transaction was aborted",
  unsubscribed: "their consumer had stopped",
  trimmed: "no longer kept for readers",
};

/** How many messages were dropped although a consumer was to get them. */
export const lostIn = (counts: MessageCounts | null | undefined): number => Object.entries(counts?.dropped ?? {}).reduce((total, [reason, each]) => total + (reason in LOST ? each : 0), 0);

interface Entry {
  name: string;
  of: (counts: MessageCounts) => number;
  isLoss?: boolean;
}

const PLACES: Entry[] = [
  { name: "Waiting", of: (counts) => counts.waiting },
  { name: "In flight", of: (counts) => counts.inFlight },
  { name: "Settled", of: (counts) => counts.settled },
  { name: "Dead", of: (counts) => counts.dead },
];

function entries(all: MessageCounts[]): Entry[] {
  const reasons = [...new Set(all.flatMap((counts) => Object.keys(counts.dropped)))].sort();
  const drops = reasons.map((reason): Entry => ({ name: `Dropped: ${LOST[reason] ?? HARMLESS[reason] ?? reason}`, of: (counts) => counts.dropped[reason] ?? 0, isLoss: reason in LOST }));
  return [...PLACES, ...(drops.length ? drops : [{ name: "Dropped", of: () => 0 }]), { name: "Accepted in all", of: (counts) => counts.accepted }];
}

function column(name: string, counts: MessageCounts): Column<Entry> {
  return { name, number: true, show: ({ of, isLoss }) => <span class={isLoss && of(counts) ? "lost" : undefined}>{count(of(counts))}</span> };
}

/** Nothing is shown on a system that keeps no such counts. */
export function Books({ queue, groups }: { queue: Queue; groups: Group[] }) {
  if (!queue.counts) return null;

  const counted = groups.flatMap(({ name, counts }) => (counts ? [{ name, counts }] : []));
  const columns: Column<Entry>[] = [{ name: "Messages", show: (entry) => entry.name }, column("Whole queue", queue.counts), ...counted.map(({ name, counts }) => column(`Group ${name}`, counts))];
  return (
    <section class="card books" aria-labelledby="books">
      <h2 id="books">Where the messages went</h2>
      <Table caption="Messages by their outcome" columns={columns} rows={entries([queue.counts, ...counted.map((each) => each.counts)])} id={(entry) => entry.name} empty="" />
      {counted.length > 1 && <p class="hint">The queue counts a message once for each group that gets it.</p>}
    </section>
  );
}
