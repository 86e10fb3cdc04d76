// What the API answers, as far as the page shows it. The whole of it is in /v1/openapi.json.

export interface Sample {
  atMs: number;
  stored: number;
  settled: number;
  lag: number;
  inFlight: number;
  connections: number;
  sendP50Ms: number | null;
  sendP99Ms: number | null;
  busy: QueueRate[];
}

export interface QueueRate {
  name: string;
  stored: number;
  settled: number;
  lag: number;
  inFlight: number;
}

export interface Series {
  atMs: number[];
  stored: number[];
  settled: number[];
  lag: number[];
  inFlight: number[];
  connections: number[];
  sendP50Ms: (number | null)[];
  sendP99Ms: (number | null)[];
}

export interface Overview {
  version: string;
  user: string;
  startedMs: number;
  capabilities: string[];
  queues: number;
  messages: number;
  delayed: number;
  lag: number;
  inFlight: number;
  deadLetters: number;
  /** Missing if the leader is of an earlier release. */
  problems?: string[];
}

export interface Holder {
  queue: string;
  reason: "unacknowledged" | "no_group" | "retention" | "table" | "delayed" | "prepared";
  group: string;
  liveBytes: number;
}

export interface DiskUse {
  logBytes: number | null;
  liveBytes: number;
  holders: Holder[];
}

export type Value = string | number | boolean | { long?: string; double?: string; binary?: string };

/** A message, flat, and where it lies. The body is `text`, or `data` in base64. */
export interface Message {
  messageId: string;
  queue: string;
  partition: number;
  offset: number;
  bornTimestamp: number;
  storeTimestamp: number;
  bornHost?: string;
  text?: string;
  data?: string;
  messageKey?: string;
  properties?: Record<string, Value>;
}

export interface Found {
  messages: Message[];
  lookedAt: number;
  next: string | null;
}

export interface MessageCounts {
  accepted: number;
  waiting: number;
  inFlight: number;
  settled: number;
  dead: number;
  dropped: Record<string, number>;
}

/** A queue or a namespace. Its `config` may have limits on its backlog. */
export interface Limited {
  name: string;
  config: Record<string, unknown>;
  backlog?: { messages: number; bytes: number; refused: number } | null;
}

export interface Queue extends Limited {
  counts?: MessageCounts | null;
  partitions: number;
  messages: number;
  delayed: number;
  expired: number;
  groups: string[];
  offsets: { first: number; next: number; laneOf: number | null; priority: number | null }[];
}

export interface Sent {
  messageId: string;
  queue: string;
  partition: number;
  offset: number;
}

export interface Group {
  name: string;
  queue: string;
  lag: number;
  inFlight: number;
  retrying: number;
  deadLetterQueue: string;
  oldestTimestamp: number | null;
  expired: number;
  config: Record<string, unknown>;
  paused: boolean;
  /** Messages per second. */
  rateLimit: number | null;
  counts?: MessageCounts | null;
}

export interface Redriven {
  found: number;
  matched: number;
  redriven: number;
  kept: { offset: number; reason: string }[];
}

export interface Delayed {
  messageId: string;
  queue: string;
  partition: number;
  dueTimestamp: number;
  messageKey: string | null;
  sizeBytes: number;
}

export interface Schedule {
  name: string;
  queue: string;
  cron: string | null;
  every: number | null;
  zone: string;
  count: number | null;
  nextTimestamp: number | null;
  sent: number;
  paused: boolean;
  over: boolean;
  problem: string | null;
}

export interface Route {
  name: string;
  source: string;
  targets: string[];
  operators: string[];
  lag: number;
  routed: number;
  dropped: number;
  dead: number;
  trouble: string | null;
  paused: boolean;
}

export interface WindowJob {
  name: string;
  state: "running" | "stopped" | "stalled" | "failing";
  problem: string | null;
  queues: string[];
  target: string;
  kind: "tumbling" | "hopping" | "session";
  sizeMs: number | null;
  everyMs: number | null;
  gapMs: number | null;
  calendarSize: string | null;
  calendarEvery: string | null;
  timezone: string;
  lag: number;
  watermarkMs: number | null;
  openMessages: number;
  read: number;
  results: number;
  late: number;
  invalid: number;
}

export interface Explanation {
  route: string;
  source: string;
  steps: { operator: string; verdict: string; detail: string }[];
  targets: string[];
  then: Explanation[];
}

export interface Connection {
  client: string;
  address: string;
  user: string;
  sinceMs: number;
  groups: [queue: string, group: string][];
  storingBytes: number;
  reads: boolean;
}

export interface Connections {
  http: number;
  connections: Connection[];
}

export interface Callback {
  queue: string;
  group: string;
  url: string;
  paused: boolean;
  posted: number;
  failed: number;
  failing: number;
  failures: { timestamp: number; reason: string }[];
}

export interface Token {
  id: string;
  note: string;
  expiresMs: number | null;
}

export interface User {
  name: string;
  roles: string[];
  grants: string[];
  signsInBy: string[];
  disabled: boolean;
  tokens: Token[];
}

export interface Users {
  you: string;
  users: User[];
}

export type TaskState = "FAILED" | "UNASSIGNED" | "RETRYING" | "RUNNING" | "PAUSED" | "FINISHED";

export interface Task {
  id: string;
  kind: "source" | "sink";
  state: TaskState;
  worker: string | null;
  error: string | null;
  read: number;
  written: number;
  dropped: number;
  deadLetters: number;
  retries: number;
  skipped: Record<string, number>;
  behindMs: number | null;
}

export interface Pipeline {
  name: string;
  state: TaskState;
  tasks: Task[];
  lag: Record<string, number | null>;
  behindBytes: number | null;
  retainedBytes: number | null;
}

export interface ConnectWorker {
  id: string;
  seenMs: number;
  tasks: string[];
}

export interface SchemaVersion {
  subject: string;
  version: number;
  id: number;
  schemaType?: string;
  schema: string;
}

export interface Member {
  node: string;
  role: string;
  peer: string;
  tcp: string;
  http: string | null;
  matchIndex: number | null;
  lag: number | null;
  reachable: boolean | null;
  installing: boolean;
}

export interface Finding {
  text: string;
  nextStep: string;
  warning: boolean;
}

export interface Cluster {
  cluster: string;
  node: string;
  role: string;
  term: number;
  leader: string | null;
  serving: boolean;
  commitIndex: number;
  lastIndex: number;
  appliedIndex: number;
  problems: string[];
  /** Missing when there is none, and from a leader of an earlier release. */
  findings?: Finding[];
  members: Member[];
}

export type JobState = "waiting" | "running" | "retrying" | "done" | "failed" | "cancelled";

export interface JobBase {
  id: string;
  state: JobState;
  queue: string;
  group: string | null;
  task: string | null;
  attempt: number;
  dueTimestamp: number | null;
  retryTimestamp: number | null;
  progress: unknown;
  error: string | null;
  workflowId: string | null;
}

export interface JobSummary extends JobBase {
  sinceTimestamp: number;
  worker: string | null;
  arguments: string | null;
  runMs: number | null;
}

export interface JobList {
  jobs: JobSummary[];
  more: boolean;
  cursor?: string;
}

export type JobFilter = Partial<Record<"state" | "task" | "queue" | "error" | "search", string>>;

export interface JobCount {
  task: string | null;
  state: JobState;
  count: number;
}

export interface TaskSeries {
  task: string | null;
  done: number[];
  failed: number[];
}

export interface Timeline {
  startTimestamp: number;
  step: number;
  tasks: TaskSeries[];
}

export interface TaskFailures {
  task: string;
  failingSinceTimestamp: number | null;
  retryingSinceTimestamp: number | null;
  lastFailureTimestamp: number;
  lastSuccessTimestamp: number | null;
  error: string | null;
  retried: number[];
  complete: boolean;
}

export interface Failures {
  startTimestamp: number;
  step: number;
  tasks: TaskFailures[];
}

export interface ErrorGroup {
  task: string | null;
  error: string;
  count: number;
  firstTimestamp: number;
  lastTimestamp: number;
}

export interface ErrorGroups {
  errors: ErrorGroup[];
  more: boolean;
  cursor: string | null;
}

export interface BulkResult {
  changed: number;
  skipped: number;
  more: boolean;
  cursor: string | null;
}

export interface WaitReason {
  text: string;
  untilTimestamp: number | null;
  job: { id: string; queue: string } | null;
}

export interface Attempt {
  number: number;
  worker: string;
  startedTimestamp: number | null;
  endedTimestamp: number | null;
  error: string | null;
  traceback: string | null;
}

export interface Workflow {
  total: number;
  done: number;
  failed: number;
  cancelled: number;
  unfinished: number;
}

export interface MemberList {
  jobs: JobSummary[];
  cursor: string | null;
}

export interface Job extends JobBase {
  args: unknown[];
  kwargs: Record<string, unknown>;
  result: unknown;
  enqueuedTimestamp: number | null;
  endedTimestamp: number | null;
  attempts: Attempt[];
  waitingFor: WaitReason[];
  workflow: Workflow | null;
}

export interface JobWorker {
  name: string;
  connected: boolean;
  queues: string[];
  running: JobSummary[];
  lastJobTimestamp: number | null;
  slots?: number | null;
  release?: string | null;
  memoryBytes?: number | null;
}

export interface QueueCapacity {
  queue: string;
  group: string | null;
  workers: number | null;
  slots: number | null;
  usedSlots: number;
  ready: number | null;
  paused: boolean;
  endedLastMinute: number | null;
}

export interface JobWorkers {
  workers: JobWorker[];
  /** Missing if the leader is of an earlier release. */
  queues?: QueueCapacity[];
}
