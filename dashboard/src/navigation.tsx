// The pages in a few groups. A page that would be empty is left out, but its address still works.
import { useEffect, useRef } from "preact/hooks";
import { several } from "./format";
import { place, to } from "./router";
import { has, server } from "./session";
import type { Cluster } from "./types";
import { useData } from "./use";

type Link = [path: string, name: string];

const GROUPS: [name: string, pages: Link[]][] = [
  ["Overview", [["", "Overview"]]],
  ["Jobs", [["jobs", "All jobs"], ["tasks", "Tasks"], ["errors", "Errors"], ["workers", "Workers"], ["schedules", "Schedules"]]],
  ["Queues", [["queues", "All queues"], ["dead-letters", "Dead letters"], ["delayed", "Delayed"], ["routes", "Routes"]]],
  ["Data", [["pipelines", "Pipelines"], ["windows", "Windows"], ["schemas", "Schemas"]]],
  ["Server", [["cluster", "Cluster"], ["connections", "Connections"], ["users", "Users"]]],
];

/** The pages that stay hidden until the server has said that they show something. */
const RARE = ["routes", "pipelines", "windows", "schemas", "connections", "users"];

/** The page of the address. Without an overview, the jobs come first. */
export const currentPage = (): string => place.value.parts[0] ?? (has("") ? "" : "jobs");

const address = (path: string): string => (path ? to(path) : "#/");

function useEmptyPages(mayAsk: boolean): string[] {
  const { data, failure } = useData<{ pages: string[] }>(mayAsk && server.value.parts === null ? "dashboard/empty-pages" : null, 15);
  return data?.pages ?? (failure ? [] : RARE); // A leader of an earlier release cannot tell.
}

function Problems({ cluster }: { cluster: Cluster | null | undefined }) {
  return cluster?.problems.length ? <span class="tag wrong">{several(cluster.problems.length, "problem")}</span> : null;
}

/** `cluster` is null on a single node, and undefined until the server has answered. */
export function Navigation({ cluster }: { cluster: Cluster | null | undefined }) {
  const isCutOff = Boolean(cluster && !cluster.serving);
  const empty = useEmptyPages(cluster !== undefined && !isCutOff);
  const here = isCutOff ? "cluster" : currentPage();

  const isShown = ([path]: Link): boolean => {
    if (path === "cluster") return Boolean(cluster);
    return !isCutOff && has(path) && (path === here || !empty.includes(path));
  };
  const groups = GROUPS.map(([name, pages]) => ({ name, pages: pages.filter(isShown) })).filter(({ pages }) => pages.length);
  const open = groups.find(({ pages }) => pages.some(([path]) => path === here));

  const list = useRef<HTMLUListElement>(null);
  useEffect(() => {
    list.current?.querySelector("[aria-current]")?.scrollIntoView({ block: "nearest", inline: "nearest" });
  }, [here, open?.pages.length]);

  if (cluster === undefined) return null;
  return (
    <>
      <nav class="groups" aria-label="Groups of pages">
        <ul>
          {groups.map((group) => (
            <li key={group.name}>
              <a href={address(group.pages[0]![0])} aria-current={group === open ? "true" : undefined}>
                {group.name}
                {group.name === "Server" && <Problems cluster={cluster} />}
              </a>
            </li>
          ))}
        </ul>
      </nav>
      {open && open.pages.length > 1 && (
        <nav class="pages" aria-label="Pages">
          <ul ref={list}>
            {open.pages.map(([path, name]) => (
              <li key={path}>
                <a href={address(path)} aria-current={here === path ? "page" : undefined}>
                  {name}
                </a>
              </li>
            ))}
          </ul>
        </nav>
      )}
    </>
  );
}
