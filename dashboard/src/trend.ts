// The backlog and the busy slots of each queue over the last minutes. No store keeps them, so the page takes samples.
import { sum } from "./format";
import type { QueueCapacity } from "./types";

export interface Point {
  atMs: number;
  ready: number;
  usedSlots: number;
}

const KEPT_MS = 300_000;
/** The time over which a trend is taken, and the least that makes one. */
const TREND_MS = 60_000;
const SHORTEST_MS = 5_000;

export const keyOf = ({ queue, group }: QueueCapacity): string => `${queue} ${group}`;

let samples = new Map<string, Point[]>();

/** Add the present figures, and forget the queues that are gone. */
export function record(queues: QueueCapacity[]): void {
  const atMs = Date.now();
  const extended = (queue: QueueCapacity): Point[] => {
    const kept = pointsOf(queue).filter((point) => point.atMs > atMs - KEPT_MS);
    return queue.ready === null ? [] : [...kept, { atMs, ready: queue.ready, usedSlots: queue.usedSlots }];
  };
  samples = new Map(queues.map((queue) => [keyOf(queue), extended(queue)]));
}

export const pointsOf = (queue: QueueCapacity): Point[] => samples.get(keyOf(queue)) ?? [];

const mean = (values: number[]): number => sum(values) / values.length;

function recent(queue: QueueCapacity): Point[] {
  const points = pointsOf(queue);
  return points.filter((point) => point.atMs > points.at(-1)!.atMs - TREND_MS);
}

/** By how many jobs a minute the backlog has grown lately, by least squares. null until there are enough samples. */
export function growthPerMinute(queue: QueueCapacity): number | null {
  const points = recent(queue);
  if (points.length < 3 || points.at(-1)!.atMs - points[0]!.atMs < SHORTEST_MS) return null;

  const [midMs, midReady] = [mean(points.map((point) => point.atMs)), mean(points.map((point) => point.ready))];
  const together = sum(points.map((point) => (point.atMs - midMs) * (point.ready - midReady)));
  return (60_000 * together) / sum(points.map((point) => (point.atMs - midMs) ** 2));
}

/** The most slots that were in use lately. Short jobs come and go in batches, so a single sample may find none. */
export const peakUse = (queue: QueueCapacity): number => Math.max(queue.usedSlots, ...recent(queue).map((point) => point.usedSlots));
