// The frame around the pages: who one is, where one is, what is said.
import { useEffect } from "preact/hooks";
import { get } from "./api";
import { Navigation, currentPage } from "./navigation";
import { ClusterPage, useCluster } from "./pages/cluster";
import { ConnectionsPage } from "./pages/connections";
import { DeadLettersPage } from "./pages/dead-letters";
import { DelayedPage } from "./pages/delayed";
import { ErrorsPage } from "./pages/errors";
import { JobPage } from "./pages/job";
import { JobsPage } from "./pages/jobs";
import { OverviewPage } from "./pages/overview";
import { PipelinePage, PipelinesPage } from "./pages/pipelines";
import { QueuePage } from "./pages/queue";
import { QueuesPage } from "./pages/queues";
import { RoutesPage } from "./pages/routes";
import { SchedulesPage } from "./pages/schedules";
import { SchemasPage, SubjectPage } from "./pages/schemas";
import { SignInPage } from "./pages/sign-in";
import { TasksPage } from "./pages/tasks";
import { UsersPage } from "./pages/users";
import { WindowsPage } from "./pages/windows";
import { WorkersPage } from "./pages/workers";
import { Page, Waiting } from "./parts/page";
import { place, to } from "./router";
import { type Server, authorization, has, link, refused, server, signOut } from "./session";
import { type Theme, theme } from "./theme";
import type { Cluster } from "./types";
import { type Loaded, said, useLoaded } from "./use";

function NoPage() {
  return (
    <Page title="There is no such page">
      <p>
        <a href={to()}>{has("") ? "Overview" : "Jobs"}</a>
      </p>
    </Page>
  );
}

function Here({ cluster }: { cluster: Loaded<Cluster | null> }) {
  const [page, rest] = [currentPage(), place.value.parts.slice(1)];
  if (refused.value) return <SignInPage />;
  if (cluster.data === undefined) return <Waiting failure={cluster.failure} />;
  if (cluster.data && (page === "cluster" || !cluster.data.serving)) return <ClusterPage cluster={cluster.data} failure={cluster.failure} />;
  if (!has(page)) return <NoPage />;
  if (page === "") return <OverviewPage />;
  if (page === "jobs") return rest[0] ? <JobPage key={rest[0]} id={rest[0]} /> : <JobsPage key={place.value} />;
  if (page === "tasks") return <TasksPage />;
  if (page === "errors") return <ErrorsPage />;
  if (page === "workers") return <WorkersPage />;
  if (page === "queues") return rest[0] ? <QueuePage key={rest[0]} name={rest[0]} /> : <QueuesPage />;
  if (page === "dead-letters") return <DeadLettersPage queue={rest[0]} group={rest[1]} />;
  if (page === "delayed") return <DelayedPage queue={rest[0]} />;
  if (page === "schedules") return <SchedulesPage />;
  if (page === "routes") return <RoutesPage />;
  if (page === "windows") return <WindowsPage />;
  if (page === "pipelines") return rest[0] ? <PipelinePage key={rest[0]} name={rest[0]} /> : <PipelinesPage />;
  if (page === "schemas") return rest[0] ? <SubjectPage key={rest[0]} name={rest[0]} /> : <SchemasPage />;
  if (page === "connections") return <ConnectionsPage />;
  if (page === "users") return <UsersPage />;
  return <NoPage />;
}

const STATES = { connecting: "connecting", live: "live", broken: "no connection" };

function Header({ cluster }: { cluster: Cluster | null | undefined }) {
  return (
    <header>
      <div class="bar">
        <a class="brand" href="#/">
          <img src="./icon.svg" alt="" />
          OpenMessaging
        </a>
        {!refused.value && (
          <span class={link.value === "broken" ? "state off" : "state"} role="status">
            <i />
            {STATES[link.value]}
          </span>
        )}
        {server.value.readOnly && <span class="tag">read-only</span>}
        <div class="tools">
          <label>
            <span class="unseen">Colours</span>
            <select value={theme.value} onChange={(event) => (theme.value = event.currentTarget.value as Theme)}>
              <option value="system">System</option>
              <option value="light">Light</option>
              <option value="dark">Dark</option>
            </select>
          </label>
          {authorization.value && (
            <button type="button" onClick={signOut}>
              Sign out
            </button>
          )}
        </div>
        {!refused.value && <Navigation cluster={cluster} />}
      </div>
    </header>
  );
}

/** What was said last, for some seconds; what went wrong, until it is put away. */
function Said() {
  const { text, wrong } = said.value;
  const away = (): void => {
    said.value = { text: "", wrong: false };
  };
  useEffect(() => {
    if (!text || wrong) return;
    const timer = setTimeout(away, 6000);
    return () => clearTimeout(timer);
  }, [text, wrong, said.value]);
  return (
    <div role={wrong ? "alert" : "status"} class={text ? (wrong ? "said wrong" : "said") : "unseen"}>
      {text && (
        <>
          <span>{text}</span>
          <button type="button" aria-label="Put away" onClick={away}>
            ✕
          </button>
        </>
      )}
    </div>
  );
}

export function App() {
  const cluster = useCluster();
  // Asked once the server has answered at all, which `useCluster` keeps trying.
  const offered = useLoaded(cluster.data === null ? "parts" : null, async (signal) => (server.value = await get<Server>("dashboard", signal)));
  const known = cluster.data === null && offered.data === undefined ? { ...offered, data: undefined } : cluster;
  return (
    <>
      <a class="skip" href="#main" onClick={(event) => (event.preventDefault(), document.querySelector<HTMLElement>("main h1")?.focus())}>
        To the content
      </a>
      <Header cluster={known.data} />
      <main id="main">
        <Here cluster={known} />
      </main>
      <Said />
    </>
  );
}
