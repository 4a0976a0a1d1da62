// The types of the admin calls that the console makes. They mirror crates/admin/src, which documents each field.
// This file is only for the type checker, and is not served.

/** A `Blob`. The brand keeps unencoded strings out of requests. */
export type Base64 = string & { readonly base64: unique symbol };
/** A hexadecimal ID. */
export type Id = string;
/** Milliseconds since 1970, UTC. */
export type Millis = number;
export type Empty = Record<string, never>;

/** Each call's request and response. */
export interface Calls {
  session: [Empty, Session];
  login: [{ user: string; password: string }, { token: string }];
  logout: [{ token: string }, Empty];
  users: [Empty, Users];
  "keys/list": [{ prefix: Base64; from: Base64 | null; limit: number }, Listing];
  "keys/search": [{ prefix: Base64; contains: Base64; from: Base64 | null; limit: number }, Listing];
  "keys/get": [{ key: Base64; revision?: number }, Got];
  "keys/put": [{ key: Base64; value: Base64; mod_revision: number }, Swapped];
  "keys/create": [{ key: Base64; value: Base64; ttl: number }, Swapped];
  "keys/decode": [{ key: Base64; revision?: number }, { text: string | null }];
  "keyspaces/get": [{ key: Base64; revision?: number }, Got];
  "keyspaces/put": [{ key: Base64; value: Base64; mod_revision: number }, Swapped];
  "keyspaces/end-session": [{ lease: string }, object];
  "keys/delete": [{ key: Base64; prefix: boolean; dry_run?: boolean; unchanged_since?: number }, Deleted];
  "keys/wait": [{ prefix: Base64; after_revision: number; timeout_ms?: number }, Waited];
  du: [{ prefix: Base64; depth?: number; limit?: number }, Usage];
  history: [{ key: Base64; prefix: boolean; before_revision: number | null; limit: number }, History];
  "revert/preview": [{ prefix: Base64; to_revision?: number; to_time?: Millis }, Preview];
  "revert/apply": [{ prefix: Base64; to_revision: number; preview_revision: number; atomic: boolean }, Reverted];
  "revert/keys": [{ prefix: Base64; start?: Base64; preview_revision?: number }, StoredKeys];
  services: [{ name?: string | null; limit?: number }, Services];
  top: [{ limit?: number }, Top];
  leases: [{ from: Id | null; limit?: number }, Leases];
  locks: [{ prefix: Base64; limit?: number }, Locks];
  cluster: [Empty, Cluster];
  "cluster/name": [Empty, { name: string | null }];
  events: [{ since?: Millis; limit?: number }, Events];
  "leader/transfer": [{ to: Id }, Empty];
  backups: [Empty, Backups];
  doctor: [Empty, Diagnosis];
  witness: [{ check: boolean }, Witness];
  repairs: [Empty, Repairs];
  scrub: [Empty, Scrubbed];
  // `quorate ui` and `quorate demo` serve these below /local/v1/.
  "local/session": [{ token: string }, { session: string }];
  "local/demo/state": [Empty, Demo];
  "local/demo/control": [{ member: string; action: DemoAction }, Empty];
  "local/demo/load": [{ running: boolean }, Empty];
}

// wire.rs and lib.rs

export interface Progress {
  step: string;
  done: number;
  total: number | null;
}
export interface Failure {
  code: number;
  message: string;
}
export interface Frame {
  progress?: Progress;
  result?: unknown;
  error?: Failure;
}
export interface Missing {
  member: string;
  error: string;
}

// session.rs

export interface Session {
  member: string;
  version: string;
  auth_enabled: boolean;
  user: string | null;
  is_root: boolean;
  has_leader: boolean;
  /** Absent on a member. */
  gateway?: "ui" | "demo";
}
export interface Users {
  auth_enabled: boolean;
  users: User[];
  roles: UserRole[];
}
export interface User {
  name: string;
  roles: string[];
}
export interface UserRole {
  name: string;
  permissions: Permission[];
}
export interface Permission {
  key: Base64;
  range_end: Base64;
  read: boolean;
  write: boolean;
}

// keys.rs

export interface Listing {
  revision: number;
  stale: boolean;
  entries: Entry[];
  next: Base64 | null;
}
export interface Entry {
  key: Base64;
  folder: boolean;
  value_bytes: number;
  mod_revision: number;
  lease: Id | null;
}
export interface Got {
  revision: number;
  stale: boolean;
  found: KeyValue | null;
  writable: boolean;
  /** Only for ZooKeeper and Consul. */
  details?: [string, string][];
}
export interface KeyValue {
  key: Base64;
  value: Base64;
  create_revision: number;
  mod_revision: number;
  version: number;
  lease: Id | null;
}
export interface Swapped {
  succeeded: boolean;
  revision: number;
  current: KeyValue | null;
}
export interface Deleted {
  succeeded: boolean;
  revision: number;
  count: number;
  sample: Base64[];
}
export interface Waited {
  changed: boolean;
  revision: number;
}
export interface Usage {
  revision: number;
  compacted_revision: number;
  stale: boolean;
  total: UsageRow;
  rows: UsageRow[];
  truncated: boolean;
}
export interface UsageRow {
  prefix: Base64;
  is_key: boolean;
  level: number;
  keys: number;
  live_bytes: number;
  history_bytes: number;
}

// history.rs

export interface History {
  revision: number;
  compacted_revision: number;
  stale: boolean;
  changes: Change[];
  next: number | null;
  deletions: Deletion[];
  acls: { revision: number; key: Base64; acl: string; with_data: boolean }[];
  missing: Missing[];
}
export interface Deletion {
  revision: number;
  cause: "request" | "revert" | "lease_revoked" | "lease_expired" | "session_closed" | "session_expired" | "cleanup";
  lease: Id | null;
  client: string | null;
  member: string | null;
}
export interface Change {
  revision: number;
  time: Millis | null;
  user: string | null;
  deleted: boolean;
  key: Base64;
  count: number;
  value_bytes: number;
}
export interface Preview {
  to_revision: number;
  to_time: Millis | null;
  preview_revision: number;
  creates: number;
  updates: number;
  deletes: number;
  lease_gone: Skipped;
  leased: Skipped;
  reserved: Skipped;
  atomic: boolean;
  sample: Difference[];
  attributes?: { updates: number; listed: Attribute[] } | null;
}
export interface Attribute {
  key: Base64;
  name: string;
  current: string | null;
  restored: string;
}
export interface Difference {
  key: Base64;
  action: "create" | "update" | "delete";
  current: Base64 | null;
  restored: Base64 | null;
  truncated: boolean;
  lease: Id | null;
}
export interface StoredKeys {
  preview_revision: number;
  keys: { key: Base64; value: Base64; mod_revision: number; lease: Id | null }[];
  next: Base64 | null;
}
export interface Skipped {
  count: number;
  keys: Base64[];
}
export interface Reverted {
  revision: number;
  created: number;
  updated: number;
  deleted: number;
  transactions: number;
  conflicts: Skipped;
  lease_gone: Skipped;
  leased: Skipped;
  reserved: Skipped;
  already_restored: number;
  atomic: boolean;
}

// activity.rs

export interface Top {
  window_seconds: number;
  total: Load;
  prefixes: Load[];
  clients: Load[];
  users: Load[];
  errors: ClientError[];
  slow_requests: SlowRequest[];
  watcher_count: number;
  watchers: Watcher[];
  watching_clients: WatchingClient[];
  missing: Missing[];
}
export interface Load {
  name: Base64;
  reads: number;
  writes: number;
  read_bytes: number;
  written_bytes: number;
  failures: number;
  scanned_keys: number;
}
export interface ClientError {
  error: string;
  client: string | null;
  user: string | null;
  failures: number;
}
export interface WatchingClient {
  client: string | null;
  user: string | null;
  protocol: "etcd" | "zookeeper" | "consul";
  watchers: number;
}
export interface SlowRequest {
  time: Millis;
  member: string;
  took_ms: number;
  request: string;
  client: string | null;
  user: string | null;
}
export interface Watcher {
  member: string;
  key: Base64;
  range_end: Base64;
  client: string | null;
  user: string | null;
  lag: number;
  queued_bytes: number;
}
export interface Leases {
  count: number;
  leases: Lease[];
  next: Id | null;
  stale: boolean;
}
export interface Lease {
  id: Id;
  granted_ttl: number;
  remaining_ttl: number | null;
  owner: Owner | null;
  is_session: boolean;
  key_count: number;
  keys: Base64[];
}
export interface Owner {
  member: string;
  client: string | null;
  user: string | null;
}
export interface Locks {
  locks: Lock[];
  truncated: boolean;
  stale: boolean;
}
export interface Lock {
  name: Base64;
  holder: Contender;
  waiter_count: number;
  waiters: Contender[];
}
export interface Contender {
  lease: Id;
  remaining_ttl: number | null;
  revision: number;
  since: Millis | null;
  value: Base64;
  owner: Owner | null;
}

// cluster.rs

export type Role = "follower" | "pre_candidate" | "candidate" | "leader";
export type EventKind =
  "election" | "membership" | "alarm" | "snapshot" | "compaction" | "mass_delete" | "process" | "other";
export interface Cluster {
  id: Id;
  responder: Id;
  leader: Id | null;
  has_quorum: boolean;
  summary: string;
  members: Member[];
}
export interface Member {
  id: Id;
  name: string;
  learner: boolean;
  client_urls: string[];
  peer_urls: string[];
  report: MemberReport | null;
  error: string | null;
  contact: "reported" | "indirect" | "none";
  clock_offset_ms: number | null;
}
export interface MemberReport {
  id: Id;
  name: string;
  version: string;
  time: Millis;
  started: Millis;
  raft: Raft;
  store: Store;
  counters: Counters;
  sync_p99_ms: number | null;
  round_trips_ms: Record<Id, number>;
  certificates: Certificate[];
  backup: BackupState | null;
  settings: Record<string, string>;
  heartbeat_ms: number;
  election_timeout_ms: number;
  disk_stalls: number;
  apply_stalled_ms: number;
}
export interface Raft {
  role: Role;
  term: number;
  voted_for: Id | null;
  leader: Id | null;
  first_index: number;
  last_index: number;
  commit: number;
  applied: number;
  terms: TermRun[];
  config_index: number;
  voters: Id[];
  outgoing_voters: Id[];
  learners: Id[];
  connected: Id[];
  restoring: boolean;
  followers: Follower[];
}
export interface TermRun {
  first_index: number;
  term: number;
}
export interface Follower {
  id: Id;
  match_index: number;
  next_index: number;
  state: "probe" | "replicate" | "snapshot";
  snapshot_bytes: number | null;
}
export interface Store {
  revision: number;
  compacted_revision: number;
  keys: number | null;
  size_bytes: number;
  used_bytes: number;
  quota_bytes: number | null;
  disk_free_bytes: number | null;
  alarms: string[];
  stale: boolean;
  auto_compaction: boolean;
}
export interface Counters {
  reads: number;
  read_seconds: number;
  writes: number;
  write_seconds: number;
  watchers: number;
  connections: number;
}
export interface Certificate {
  purpose: string;
  expires: Millis;
  ca_expires: Millis | null;
  problem: string | null;
}
export interface BackupState {
  writing: boolean;
  archived_revision: number | null;
  complete_until: Millis | null;
  error: string | null;
  writing_since: Millis | null;
  gaps: number;
}
export interface Events {
  events: ClusterEvent[];
  missing: Missing[];
}
export interface ClusterEvent {
  time: Millis;
  member: string;
  kind: EventKind;
  topic?: string | null;
  term: number;
  message: string;
}
export interface Backups {
  location: string | null;
  timelines: Timeline[];
}
export interface Timeline {
  id: string;
  origin: string;
  snapshots: number;
  bytes: number;
  ranges: Restorable[];
  gaps: Gap[];
  damaged: string[];
}
export interface Restorable {
  from_revision: number;
  to_revision: number;
  from_time: Millis;
  to_time: Millis;
}
export interface Gap {
  from_time: Millis | null;
  to_time: Millis | null;
  description: string;
}

// services.rs

export type CheckStatus = "passing" | "warning" | "critical";
export interface Services {
  services: Service[];
  instances: Instance[];
  truncated: boolean;
  stale: boolean;
}
export interface Service extends Record<CheckStatus, number> {
  name: string;
}
export interface Instance {
  service: string;
  id: string;
  node: string;
  address: string;
  tags: string[];
  status: CheckStatus;
  checks: Check[];
}
export interface Check {
  id: string;
  kind: string;
  status: CheckStatus;
  output: string;
}

// doctor.rs

export type Severity = "ok" | "info" | "unknown" | "warning" | "critical";
export interface Diagnosis {
  severity: Severity;
  findings: Finding[];
}
export interface Finding {
  check: string;
  severity: Severity;
  message: string;
  fix: string | null;
}

// witness.rs

export interface Witness {
  url: string | null;
  findings: Finding[];
}

// repair.rs

export type RepairState = "healthy" | "damaged" | "waiting" | "blocked" | "rebuilding" | "verifying" | "other";
export interface Repairs {
  members: MemberRepairs[];
  missing: Missing[];
}
export interface MemberRepairs {
  id: Id;
  name: string;
  state: RepairState;
  detail: string | null;
  repairs: Repair[];
  recent: number;
  scrub: Scrub;
  kept: KeptData[];
  history_id: Id | null;
  conflicts: Conflict[];
}
export interface KeptData {
  path: string;
  bytes: number;
}
export interface Conflict {
  member: Id;
  name: string;
  kind: "forked" | "unrelated" | "other";
}
export interface Repair {
  kind: "store" | "log" | "identity" | "other";
  cause: string;
  started: Millis;
  finished: Millis | null;
}
export interface Scrub {
  running: boolean;
  done_bytes: number;
  total_bytes: number;
  last_completed: Millis | null;
  interval_ms: number | null;
  overdue: boolean;
  damage: string[];
}
export interface Scrubbed {
  members: { id: Id; name: string; bytes: number; damage: string[]; repaired: boolean }[];
  missing: Missing[];
  comparison: { revision: number; compared: string[]; different: string[]; missing: Missing[] };
}

// `quorate demo`

export type DemoAction = "kill" | "pause" | "resume" | "isolate" | "reconnect" | "restart" | "corrupt" | "wipe";
export interface Demo {
  load: boolean;
  members: DemoMember[];
}
export interface DemoMember {
  name: string;
  pid: number | null;
  state: "running" | "paused" | "isolated" | "down";
  restart_in_seconds: number | null;
  /** What was done to its files, until that is repaired. */
  damage: "corrupted" | "wiped" | null;
  is_witness: boolean;
  report: MemberReport | null;
}
