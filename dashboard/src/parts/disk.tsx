// What holds the space on the store's disk.
import { bytes, plain } from "../format";
import { to } from "../router";
import type { DiskUse, Holder } from "../types";
import { useData } from "../use";
import { Failure } from "./page";
import { type Column, Table } from "./table";

const reasons: Record<Holder["reason"], string> = {
  unacknowledged: "not acknowledged by",
  no_group: "no group consumes it",
  retention: "its retention settings",
  table: "rows of a table",
  delayed: "not due yet",
  prepared: "undecided transactions",
};

const columns: Column<Holder>[] = [
  { name: "Queue", show: (each) => (each.queue ? <a href={to("queues", each.queue)}>{plain(each.queue)}</a> : "–") },
  { name: "Live", number: true, show: (each) => bytes(each.liveBytes) },
  { name: "Why it is kept", show: (each) => `${reasons[each.reason]} ${each.group}` },
];

export function DiskSpace() {
  const { data, failure } = useData<DiskUse>("disk", 15);
  return (
    <section class="card" aria-labelledby="disk">
      <h2 id="disk">Disk space</h2>
      <Failure text={failure} />
      {data && (
        <>
          <p class="muted">
            {bytes(data.liveBytes)} live{data.logBytes != null && `, in a log of ${bytes(data.logBytes)}`}
          </p>
          <Table caption="Queues that hold the most" columns={columns} rows={data.holders.slice(0, 10)} id={(each) => `${each.queue} ${each.reason}`} empty="No queue holds any space." />
        </>
      )}
    </section>
  );
}
