// The queues of all namespaces, which the API lists one namespace at a time.
import { get, path, query } from "./api";
import type { Group, Limited, Queue } from "./types";
import { type Loaded, useLoaded } from "./use";

export async function allQueues(signal: AbortSignal): Promise<Queue[]> {
  const { names } = await get<{ names: string[] }>("namespaces", signal);
  const lists = await Promise.all(names.map((namespace) => get<{ queues: Queue[] }>(`queues${query({ namespace })}`, signal)));
  return lists.flatMap((list) => list.queues);
}

export const useQueues = (seconds?: number): Loaded<Queue[]> => useLoaded("queues", allQueues, seconds);

/** The namespaces of some queues, with their limits. Only our own store has those, and not everyone may see them. */
export function useNamespaces(queues: Queue[] | undefined): Limited[] {
  const wanted = new Set(queues?.filter((queue) => queue.counts).map((queue) => queue.name.split("://")[0]));
  const load = async (signal: AbortSignal): Promise<Limited[]> => {
    const { names } = await get<{ names: string[] }>("namespaces", signal);
    return Promise.all(names.filter((name) => wanted.has(name)).map((name) => get<Limited>(path("namespaces", name), signal)));
  };
  return useLoaded([...wanted].join() || null, load, 5).data ?? [];
}

/** Whether the library keeps a queue for itself or beside another. */
export const isInternal = (name: string): boolean =>
  /\.(dead-letter|answers|job-states|job-notes|job-cancellations|schedule-owners)$|^oms\.system:|:\/\/(app\.task-queues$|oms-connect-|rpc\.mailbox\.)|\.(oms-|rpc-service\.)/.test(name);

export interface Backlogged extends Queue {
  /** What its slowest group has yet to settle. Without a group all of it, unless it is kept only to be read. */
  unsettled: number;
  slowest?: Group;
}

async function backlogs(signal: AbortSignal): Promise<Backlogged[]> {
  const [queues, { groups }] = await Promise.all([allQueues(signal), get<{ groups: Group[] }>("groups", signal)]);
  const byQueue = new Map(groups.sort((one, other) => one.lag - other.lag).map((group) => [group.queue, group]));
  return queues.map((queue) => {
    const slowest = byQueue.get(queue.name);
    const kept = queue.config.compact || queue.config.retention === "keep";
    return { ...queue, slowest, unsettled: slowest?.lag ?? (kept ? 0 : queue.messages) };
  });
}

export const useBacklogs = (): Loaded<Backlogged[]> => useLoaded("backlogs", backlogs, 5);
