// The nodes of the cluster as its leader sees them. It is the only page of a node that reaches no leader.
import { useEffect, useState } from "preact/hooks";
import { get } from "../api";
import { count } from "../format";
import { Failure, Page, Tile } from "../parts/page";
import { type Column, Table } from "../parts/table";
import type { Cluster, Finding, Member } from "../types";
import { type Loaded, useLoaded } from "../use";

/** The leader's view of the cluster, or else this node's, each second; null on a single node, which is asked only once. */
export function useCluster(): Loaded<Cluster | null> {
  const [single, setSingle] = useState(false);
  const loaded = useLoaded(single ? null : "cluster", (signal) => get<Cluster | null>("cluster", signal, { "X-OMS-Forward": "true" }), 1);
  useEffect(() => {
    if (loaded.data === null) setSingle(true);
  }, [loaded.data]);
  return single ? { ...loaded, data: null } : loaded;
}

const known = (value: number | null): string => (value === null || value < 0 ? "–" : count(value));

/** What is wrong, the problems before the warnings. */
function findings(cluster: Cluster): Finding[] {
  const all = cluster.findings ?? cluster.problems.map((text) => ({ text, nextStep: "", warning: false }));
  return [...all].sort((one, other) => Number(one.warning) - Number(other.warning));
}

function state(member: Member) {
  if (!member.reachable) return <span class="tag wrong">unreachable</span>;
  return member.installing ? <span class="tag warn">copying</span> : <span class="tag good">reachable</span>;
}

function columns(cluster: Cluster): Column<Member>[] {
  const progress: Column<Member>[] = [
    { name: "State", show: state },
    { name: "Lag", number: true, show: (each) => known(each.lag) },
    { name: "Synced index", number: true, wide: true, show: (each) => known(each.matchIndex) },
  ];
  // Without a leader, a node knows of the others only whether they vote.
  const role = (each: Member): string => (each.node === cluster.node ? cluster.role : !cluster.leader && each.role === "follower" ? "voter" : each.role);
  return [
    { name: "Node", show: (each) => (each.http && each.node !== cluster.node ? <a class="node" href={`${each.http}/ui/#/cluster`}>{each.node}</a> : each.node) },
    { name: "Role", show: role },
    ...(cluster.role === "leader" ? progress : []),
    { name: "Client address", wide: cluster.role === "leader", show: (each) => each.tcp },
    { name: "Peer address", wide: true, show: (each) => each.peer },
  ];
}

function Directions({ cluster }: { cluster: Cluster }) {
  if (cluster.serving) return <>Lag is the number of log entries that a node has not synced yet. Before you stop a node, run <code>oms cluster status</code>, which asks all of them.</>;
  if (cluster.leader === cluster.node) return <>{cluster.node} leads, but does not serve clients at the moment.</>;
  if (!cluster.leader) {
    const voters = cluster.members.filter((each) => each.role !== "learner").length;
    return voters ? <>Electing a leader takes {Math.floor(voters / 2) + 1} of the {voters} voters, running and connected.</> : null;
  }
  const http = cluster.members.find((each) => each.node === cluster.leader)?.http;
  return (
    <>
      This node cannot pass requests on to the leader, which shows queues and each node's lag.{" "}
      {http ? <a href={`${http}/ui/${location.hash}`}>Open the leader's dashboard</a> : "It has no HTTP address; use oms cluster status."}
    </>
  );
}

export function ClusterPage({ cluster, failure }: { cluster: Cluster; failure: string | undefined }) {
  return (
    <Page title={`Cluster ${cluster.cluster}`}>
      <Failure text={failure && `${failure}. This is its last answer.`} />
      {findings(cluster).map(({ text, nextStep, warning }) => (
        <p key={text} class={warning ? "warning" : "failure"}>
          <strong>{warning ? "Warning" : "Problem"}:</strong> {text}. {nextStep}
        </p>
      ))}
      <dl class="tiles names">
        <Tile name="Seen by" value={cluster.node} note={cluster.role} wrong={cluster.role === "failed"} />
        <Tile name="Leader" value={cluster.leader ?? "none"} wrong={!cluster.leader} />
        <Tile name="Term" value={count(cluster.term)} />
        <Tile name="Commit index" value={known(cluster.commitIndex)} note={`last ${known(cluster.lastIndex)}, applied ${known(cluster.appliedIndex)}`} />
      </dl>
      <div class="card">
        <p class="muted">
          <Directions cluster={cluster} />
        </p>
        <Table caption="Nodes" columns={columns(cluster)} rows={cluster.members} id={(each) => each.node} empty="This node is not a member yet." />
      </div>
    </Page>
  );
}
