// Whether the workers of each queue suffice: their slots beside the backlog and its trend.
import { brief, count, plain, several, span } from "../format";
import { to } from "../router";
import { growthPerMinute, keyOf, peakUse, pointsOf } from "../trend";
import type { QueueCapacity } from "../types";
import { jobsWith } from "./job";
import { Meter } from "./meter";
import { type Column, Table } from "./table";

type Verdict = [tone: "good" | "warn" | "wrong" | "", word: string, advice?: string];

/** With less than this share of the slots in use, more workers would not help. */
const BUSY = 0.5;

function verdictOf(queue: QueueCapacity): Verdict {
  const { ready, workers, slots, paused } = queue;
  if (paused) return ["warn", "paused", "Resume its group."];
  if (workers === 0) return ready ? ["wrong", "no worker", "Start one for this queue."] : ["", "no worker"];
  if (ready === null) return ["", "unknown", "You may not see its backlog."];

  if (ready === 0 || (slots !== null && ready <= slots - queue.usedSlots)) return ["good", "keeping up"];

  const growth = growthPerMinute(queue);
  if (growth === null) return ["", "measuring…"];
  if (growth <= -1) return ["good", "catching up", `Done in about ${span((60_000 * ready) / -growth)}.`];
  if (slots !== null && peakUse(queue) < BUSY * slots) return ["warn", "slots are free", "A limit may hold the jobs back. Each job's page says why it waits."];
  if (growth >= 1) return ["wrong", "falling behind", "Add workers or slots."];
  return ["warn", "not catching up", "Add workers or slots."];
}

function verdict(queue: QueueCapacity) {
  const [tone, word, advice] = verdictOf(queue);
  return (
    <>
      <span class={`tag ${tone}`}>{word}</span>
      {advice && <span class="hint">{advice}</span>}
    </>
  );
}

function slotsInUse({ workers, slots, usedSlots }: QueueCapacity) {
  return (
    <>
      {slots ? <Meter used={usedSlots} limit={slots} text={`${count(usedSlots)} of ${count(slots)}`} /> : workers === 0 ? "–" : count(usedSlots)}
      {Boolean(workers) && <span class="hint whole">{several(workers!, "worker")}</span>}
    </>
  );
}

function Sparkline({ queue }: { queue: QueueCapacity }) {
  const points = pointsOf(queue);
  const peak = Math.max(1, ...points.map((point) => point.ready));
  const startMs = points[0]?.atMs ?? 0;
  const lengthMs = Math.max(1, (points.at(-1)?.atMs ?? 0) - startMs);
  const line = points.map(({ atMs, ready }) => `${(100 * (atMs - startMs)) / lengthMs},${23 - (22 * ready) / peak}`);
  return (
    <svg class="spark" viewBox="0 0 100 24" preserveAspectRatio="none" aria-hidden="true">
      <polyline points={line.join(" ")} />
    </svg>
  );
}

function trend(queue: QueueCapacity): string {
  const growth = growthPerMinute(queue);
  if (growth === null || !queue.ready) return "";
  return Math.abs(growth) < 1 ? "steady" : `${growth > 0 ? "+" : "−"}${brief(Math.abs(growth))}/min`;
}

function backlog(queue: QueueCapacity) {
  if (!queue.ready) return queue.ready ?? "–";
  return (
    <>
      <a class="node" href={jobsWith({ queue: queue.queue, state: "waiting" })} aria-label={`${count(queue.ready)} ready in ${plain(queue.queue)}`}>
        {brief(queue.ready)}
      </a>
      <span class="hint">{trend(queue)}</span>
    </>
  );
}

function columns(queues: QueueCapacity[]): Column<QueueCapacity>[] {
  const hasSeveralGroups = ({ queue }: QueueCapacity): boolean => queues.filter((each) => each.queue === queue).length > 1;
  return [
    {
      name: "Queue",
      show: (each) => (
        <>
          <a class="job" href={to("queues", each.queue)}>
            {plain(each.queue)}
          </a>
          {hasSeveralGroups(each) && <span class="hint">group {each.group}</span>}
          <div class="narrow">{verdict(each)}</div>
        </>
      ),
    },
    { name: "Verdict", wide: true, show: verdict },
    { name: "Busy slots", show: slotsInUse },
    { name: "Ready to start", number: true, show: backlog },
    { name: "Trend", wide: true, show: (each) => <Sparkline queue={each} /> },
    { name: "Ended in the last minute", number: true, wide: true, show: ({ endedLastMinute: ended }) => (ended === null ? "–" : brief(ended)) },
  ];
}

export function Capacity({ queues }: { queues: QueueCapacity[] }) {
  if (!queues.length) return null;

  return (
    <section class="card" aria-labelledby="capacity">
      <h2 id="capacity">Do the workers suffice?</h2>
      <Table caption="Slots and backlog of each queue" columns={columns(queues)} rows={queues} id={keyOf} empty="" />
    </section>
  );
}
