// How the broker is doing, at a glance.
import { serverNow } from "../clock";
import { type Loaded, useData } from "../use";
import { useLive } from "../live";
import { brief, count, millis, plain, rate, span } from "../format";
import { DiskSpace } from "../parts/disk";
import { FullAlerts, Limits } from "../parts/limits";
import { Backlog, SendLatency, Throughput } from "../parts/lines";
import { Failure, Page, Tile, Waiting } from "../parts/page";
import { type Column, Table } from "../parts/table";
import { type Backlogged, isInternal, useBacklogs, useNamespaces } from "../queues";
import { to } from "../router";
import type { Overview, QueueRate, Series } from "../types";

const columns: Column<QueueRate>[] = [
  { name: "Queue", show: (each) => <a href={to("queues", each.name)}>{plain(each.name)}</a> },
  { name: "Stored/s", number: true, show: (each) => rate(each.stored) },
  { name: "Settled/s", number: true, show: (each) => rate(each.settled) },
  { name: "Not settled", number: true, show: (each) => brief(each.lag) },
  { name: "In flight", number: true, wide: true, show: (each) => brief(each.inFlight) },
];

const waiting: Column<Backlogged>[] = [
  { name: "Queue", show: (each) => <a href={to("queues", each.name)}>{plain(each.name)}</a> },
  { name: "Slowest group", wide: true, show: ({ slowest }) => slowest?.name ?? <span class="muted">no consumer yet</span> },
  { name: "Backlog", number: true, show: (each) => brief(each.unsettled) },
  { name: "Oldest", number: true, show: ({ slowest }) => (slowest?.oldestTimestamp ? span(serverNow() - slowest.oldestTimestamp) : "–") },
];

function WaitingWork({ queues: { data, failure } }: { queues: Loaded<Backlogged[]> }) {
  const rows = data?.filter((each) => each.unsettled > 0 && !isInternal(each.name)).sort((one, other) => other.unsettled - one.unsettled);
  return (
    <section class="card" aria-labelledby="work">
      <h2 id="work">Waiting work</h2>
      {rows ? <Table caption="The largest backlogs" columns={waiting} rows={rows.slice(0, 20)} id={(each) => each.name} empty="Nothing waits." /> : <Waiting failure={failure} />}
    </section>
  );
}

function Lines({ series }: { series: Series }) {
  return (
    <>
      <div class="card">
        <Throughput series={series} />
      </div>
      <div class="pair">
        <div class="card">
          <Backlog series={series} />
        </div>
        <div class="card">
          <SendLatency series={series} />
        </div>
      </div>
    </>
  );
}

export function OverviewPage() {
  const { series, newest, denied } = useLive();
  const { data, failure } = useData<Overview>("overview", 5);
  const queues = useBacklogs();
  const limited = [...useNamespaces(queues.data), ...(queues.data ?? [])];
  const aside = data && (
    <span class="muted">
      {data.version}, up {span(serverNow() - data.startedMs)}
    </span>
  );
  return (
    <Page title="Overview" aside={aside}>
      <Failure text={failure} />
      {data?.problems?.map((text) => (
        <p key={text} class="failure" role="alert">
          <strong>Problem:</strong> {text}. See the server's log.
        </p>
      ))}
      <FullAlerts among={limited} />
      {denied && <p class="muted">Rates of all queues are not for you: {denied}</p>}
      <dl class="tiles" aria-label="Now">
        <Tile name="Stored" value={newest ? `${rate(newest.stored)}/s` : "–"} />
        <Tile name="Settled" value={newest ? `${rate(newest.settled)}/s` : "–"} />
        <Tile name="Send, p99" value={newest?.sendP99Ms != null ? millis(newest.sendP99Ms) : "–"} note={newest?.sendP50Ms != null ? `p50 ${millis(newest.sendP50Ms)}` : "no sends"} />
        <Tile name="Not settled" value={data ? brief((newest ?? data).lag) : "–"} note={data ? `${brief((newest ?? data).inFlight)} in flight` : undefined} />
        <Tile name="Dead letters" value={data ? brief(data.deadLetters) : "–"} wrong={!!data?.deadLetters} />
        <Tile name="Queues" value={data ? count(data.queues) : "–"} note={data ? `${brief(data.messages)} messages` : undefined} />
        <Tile name="Delayed" value={data ? brief(data.delayed) : "–"} />
        <Tile name="Connections" value={newest ? count(newest.connections) : "–"} />
      </dl>
      {!denied && <Lines series={series} />}
      <WaitingWork queues={queues} />
      <Limits among={limited} />
      <section class="card" aria-labelledby="busy">
        <h2 id="busy">Busy queues</h2>
        <Table
          caption="Queues that move now"
          columns={columns}
          rows={newest?.busy.filter((each) => !isInternal(each.name)) ?? []}
          id={(each) => each.name}
          empty={<>No queue moves at the moment. <a href={to("queues")}>All queues</a></>}
        />
      </section>
      <DiskSpace />
    </Page>
  );
}
