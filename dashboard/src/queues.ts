// The queues of all namespaces, which the API lists one namespace at a time.
import { get, query } from "./api";
import type { Group, Queue } from "./types";
import { type Loaded, useLoaded } from "./use";

export async function allQueues(signal: AbortSignal): Promise<Queue[]> {
  const { names } = await get<{ names: string[] }>("namespaces", signal);
  const lists = await Promise.all(names.map((namespace) => get<{ queues: Queue[] }>(`queues${query({ namespace })}`, signal)));
  return lists.flatMap((list) => list.queues);
}

export const useQueues = (seconds?: number): Loaded<Queue[]> => useLoaded("queues", allQueues, seconds);

/** Whether the library keeps a queue for itself or beside another. */
export const isInternal = (name: string): boolean =>
  /\.(dead-letter|answers|job-states|job-notes|job-cancellations|schedule-owners)$|^oms\.system:|:\/\/(app\.task-queues$|oms-connect-|rpc\.mailbox\.)|\.(oms-|rpc-service\.)/.test(name);

export interface Backlogged extends Queue {
  /** What its slowest group has yet to settle. Without a group all of it, unless it is kept only to be read. */
  backlog: number;
  slowest?: Group;
}

async function backlogs(signal: AbortSignal): Promise<Backlogged[]> {
  const [queues, { groups }] = await Promise.all([allQueues(signal), get<{ groups: Group[] }>("groups", signal)]);
  const byQueue = new Map(groups.sort((one, other) => one.lag - other.lag).map((group) => [group.queue, group]));
  return queues.map((queue) => {
    const slowest = byQueue.get(queue.name);
    const kept = queue.config.compact || queue.config.retention === "keep";
    return { ...queue, slowest, backlog: slowest?.lag ?? (kept ? 0 : queue.messages) };
  });
}

export const useBacklogs = (): Loaded<Backlogged[]> => useLoaded("backlogs", backlogs, 5);
