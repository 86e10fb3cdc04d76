// The limits on the backlog of a queue or a namespace, and how much of each is in use.
import { bytes, count, plain, several } from "../format";
import { to } from "../router";
import type { Limited } from "../types";
import { Meter } from "./meter";
import { type Column, Table } from "./table";

const LIMITS = [
  { setting: "max_backlog", of: "messages", show: count },
  { setting: "max_backlog_bytes", of: "bytes", show: bytes },
] as const;

function usesOf({ config, backlog }: Limited) {
  return LIMITS.flatMap(({ setting, of, show }) => {
    const limit = config[setting];
    return typeof limit === "number" && backlog ? [{ setting, used: backlog[of], limit, show }] : [];
  });
}

export const hasLimits = (limited: Limited): boolean => usesOf(limited).length > 0;

/** The share in use of the limit that is closest, or 0 without one. */
export const fullness = (limited: Limited): number => Math.max(0, ...usesOf(limited).map(({ used, limit }) => (limit > 0 ? used / limit : 1)));

export const isFull = (limited: Limited): boolean => fullness(limited) >= 1;

const isQueue = ({ name }: Limited): boolean => name.includes("://");

export function LimitMeters({ of }: { of: Limited }) {
  return (
    <>
      {usesOf(of).map(({ setting, used, limit, show }) => (
        <Meter key={setting} used={used} limit={limit} text={`${show(used)} of ${show(limit)}`} refuses />
      ))}
    </>
  );
}

export const FullTag = ({ of }: { of: Limited }) => (isFull(of) ? <span class="tag wrong">full</span> : null);

const Name = ({ of }: { of: Limited }) => (isQueue(of) ? <a href={to("queues", of.name)}>{plain(of.name)}</a> : <>{of.name}</>);

/** One alert for each queue or namespace that refuses new messages now. */
export function FullAlerts({ among }: { among: Limited[] }) {
  const full = among.filter(isFull);
  return (
    <>
      {full.slice(0, 5).map((each) => (
        <p key={each.name} class="failure" role="alert">
          <strong>
            The {isQueue(each) ? "queue" : "namespace"} <Name of={each} /> is full.
          </strong>{" "}
          It refuses new messages until consumers catch up, or you raise {usesOf(each).find(({ used, limit }) => used >= limit)!.setting}.
        </p>
      ))}
      {full.length > 5 && <p class="failure">{several(full.length - 5, "other")} too.</p>}
    </>
  );
}

const columns: Column<Limited>[] = [
  {
    name: "Limit of",
    show: (each) => (
      <>
        {isQueue(each) ? "the queue" : "the namespace"} <Name of={each} /> <FullTag of={each} />
      </>
    ),
  },
  { name: "Backlog", show: (each) => <LimitMeters of={each} /> },
  { name: "Refused", number: true, show: ({ backlog }) => count(backlog?.refused ?? 0) },
];

/** The fullest first. Nothing is shown unless one of them has a limit. */
export function Limits({ among }: { among: Limited[] }) {
  const rows = among.filter(hasLimits).sort((one, other) => fullness(other) - fullness(one));
  if (!rows.length) return null;

  return (
    <section class="card" aria-labelledby="limits">
      <h2 id="limits">Limits</h2>
      <Table caption="Use of each limit" columns={columns} rows={rows.slice(0, 20)} id={(each) => each.name} empty="" />
    </section>
  );
}
