// One job: its call, how far it is, and what each attempt did.
import type { ComponentChildren } from "preact";
import { getExact, path, query } from "../api";
import { serverNow } from "../clock";
import { duration, plain, span, time } from "../format";
import { JobButtons, StateTag, shortId, titleOf, workflowOf } from "../parts/job";
import { Facts, Traceback } from "../parts/message";
import { Failure, Page, Waiting } from "../parts/page";
import { WorkflowCard } from "../parts/workflow";
import { go, place, to } from "../router";
import type { Attempt, Job, WaitReason } from "../types";
import { useLoaded } from "../use";

const written = (value: unknown): string => (JSON.stringify(value).length < 80 ? JSON.stringify(value) : JSON.stringify(value, null, 2));

function Shown({ name, text }: { name: string; text: string }) {
  return (
    <div class="card">
      <h2>{name}</h2>
      <pre class="body" tabIndex={0} role="region" aria-label={name}>
        {text}
      </pre>
    </div>
  );
}

function length({ startedTimestamp: start, endedTimestamp: end, error }: Attempt): string {
  if (start === null) return "";
  if (end === null) return error ? `at ${time(start)}` : `since ${time(start)}, for ${span(serverNow() - start)}`;
  return `at ${time(start)}, took ${duration(end - start)}`;
}

function Attempts({ attempts }: { attempts: Attempt[] }) {
  const shown = attempts.map((each, at) => (
    <div class="attempt" key={at}>
      <h3>Attempt {each.number}</h3>
      <p class="muted">
        On {each.worker} {length(each)}
      </p>
      {each.traceback ? <Traceback text={each.traceback} of={`run ${at + 1}`} /> : each.error && <p class="warning">{each.error}</p>}
    </div>
  ));
  return (
    <div class="card">
      <h2>Attempts</h2>
      {shown.reverse()}
    </div>
  );
}

function WaitingFor({ reasons }: { reasons: WaitReason[] }) {
  return (
    <section class="card reasons" aria-label="Waiting for">
      {reasons.map(({ text, untilTimestamp: until, job }, at) => (
        <p key={at}>
          <b>Waiting for</b> {text}
          {until && `, until ${time(until)} (in ${span(until - serverNow())})`}{" "}
          {job && (
            <a class="mono" href={to("jobs", job.id) + query({ queue: job.queue })}>
              {shortId(job.id)}
            </a>
          )}
        </p>
      ))}
    </section>
  );
}

function Details({ job }: { job: Job }) {
  const facts: [string, ComponentChildren][] = [
    ["state", <StateTag job={job} />],
    ["error", job.error],
    ["id", <span class="mono">{job.id}</span>],
    ["part of", job.workflowId !== job.id && job.workflowId && <a href={workflowOf(job)}>the workflow {shortId(job.workflowId)}</a>],
    ["queue", <a href={to("queues", job.queue)}>{plain(job.queue)}</a>],
    ["group", job.group ?? "no worker has started yet"],
    ["enqueued", job.enqueuedTimestamp && time(job.enqueuedTimestamp)],
    ["due", job.dueTimestamp && time(job.dueTimestamp)],
    ["ended", job.endedTimestamp && time(job.endedTimestamp)],
  ];
  const call = [...job.args.map(written), ...Object.entries(job.kwargs).map(([name, value]) => `${name} = ${written(value)}`)];
  return (
    <>
      {job.waitingFor.length > 0 && <WaitingFor reasons={job.waitingFor} />}
      <div class="pair">
        <div class="card">
          <Facts values={facts.filter(([, value]) => value)} />
        </div>
        {call.length > 0 && <Shown name="Arguments" text={call.join("\n")} />}
      </div>
      {job.progress !== null && <Shown name="Progress" text={written(job.progress)} />}
      {job.state === "done" && <Shown name="Result" text={written(job.result)} />}
      {job.attempts.length > 0 && <Attempts attempts={job.attempts} />}
    </>
  );
}

export function JobPage({ id }: { id: string }) {
  const given = place.value.query;
  const address = path("jobs", id) + query({ queue: given.get("queue") ?? "", group: given.get("group") ?? "", mask: "true", explain: "true" });
  const { data, failure, reload } = useLoaded(address, (signal) => getExact<Job>(address, signal), 2);
  return (
    <Page title={data ? titleOf(data) : "Job"} above={<a href={to("jobs")}>← Jobs</a>} aside={data && <JobButtons job={data} changed={reload} deleted={() => go("jobs")} />}>
      {data ? (
        <>
          <Failure text={failure} />
          {data.workflow && <WorkflowCard job={data} progress={data.workflow} changed={reload} />}
          {data.workflow && <h2>Its last step</h2>}
          <Details job={data} />
        </>
      ) : (
        <Waiting failure={failure} />
      )}
    </Page>
  );
}
