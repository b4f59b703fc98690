// The documents of /ui/api/state (health/console) and /ui/api/key (health/console/key.rs, health/explain/register.rs).

export interface State {
  served_by: string;
  cluster: string;
  verdict: string;
  summary: string;
  can_lose_another: boolean;
  tolerance: string;
  zones?: { can_lose_zone: boolean; availability: string; min_zones_enforced: boolean; durability: string };
  security_warnings: { nodes: string[]; message: string }[];
  capacity_notes: string[];
  advice: { goal: string; ways_out: { text: string }[] }[];
  latency_bounds_micros: number[];
  nodes: ClusterNode[];
  events: { at_ms: number; member: string; kind: string; seen_by: string[] }[];
  ring: Ring | null;
}

export type Sight = "alive" | "unreachable" | "suspect" | "down" | "unknown";

export interface ClusterNode {
  name: string;
  process: string;
  zone: string;
  address: string;
  downtime: { ms: number; is_lower_bound: boolean } | null;
  instead_of_removal?: string;
  grade: "fine" | "impaired" | "down";
  warnings: string[];
  note: string;
  report: {
    build: string;
    uptime_ms: number;
    hints: number;
    partitions: number;
    in_sync: number;
    rebuilding: number;
    rebuild_waits_for: string[];
  } | null;
  vitals: Vitals | null;
  sees: (Sight | null)[];
}

export interface Vitals {
  uptime_ms: number;
  disk: { used: number; free: number; tables: number; data?: number } | null;
  reads: { buckets: number[]; failed: number };
  writes: { buckets: number[]; failed: number };
  hints: Record<string, { count: number; bytes: number }>;
  hints_replayed: number;
  read_repairs: number;
  sync_sessions: number;
  sync_records: number;
  gc_rounds_open: number;
  gc_round_age_ms: number;
  gc_records: number;
  hears: string[];
}

export interface Ring {
  version: number;
  replicas: number;
  partitions: number;
  owners: Owner[];
  states: string;
  first_replicas: number[];
  causes: { state: number; missing: string[]; partitions: number }[];
  change: { way: string; stage: string; waits: string[]; transfers: number; transfers_left: number } | null;
}

export interface Owner {
  name: string;
  zone: string;
  weight: number;
  partitions: number;
  partitions_before: number;
}

export interface Explanation {
  item: string | null;
  verdict: string;
  agree: boolean;
  partition: number;
  homes: Replica[];
  elsewhere: { holder: string; hint_for?: string; damaged: boolean; siblings: Sibling[] }[];
  unknown_fallbacks: string[];
  read: Read | null;
}

export interface Read {
  conflict: boolean | null;
  values: string[];
  superseded: string[];
}

export interface Replica {
  name: string;
  state: "current" | "nothing" | "stale" | "differs" | "damaged" | "unknown";
  lacks?: string[];
  superseded?: string[];
  because?: string;
  rebuilding: boolean;
  siblings: Sibling[];
}

export interface Sibling {
  dot: string;
  kind: string;
  hidden?: boolean;
  value_bytes: number;
  written_ms: number;
  expires_ms?: number;
}

export interface RegisterExplanation {
  verdict: string;
  agree: boolean;
  partition: number;
  replicas: RegisterReplica[];
}

export interface RegisterReplica extends Pick<Replica, "name" | "state" | "because" | "rebuilding"> {
  promise: number | null;
  stored: { kind: string; version: string; stamp: string; value_bytes: number; expires_ms?: number } | null;
}

/** The document of /ui/api/top (health/top/document.rs). */
export interface Top {
  summary: string;
  warnings: string[];
  busiest: (TopKey & { share: number; reads_per_second: number; writes_per_second: number })[];
  largest: (TopKey & { bytes: number; items?: number; at_least: boolean })[];
  slow_threshold_micros: number;
  slow: (TopKey & {
    operation: string;
    duration_micros: number;
    age_ms: number;
    outcome: string;
    coordinator: string;
    forwarded_to: string | null;
    waited_for: string[];
    /** What `key` is. */
    scope: "key" | "prefix" | "pattern" | "channel" | "none";
    batch_size: number;
    /** The client's address. */
    client: string | null;
    client_name: string | null;
    library: string | null;
    user: string | null;
  })[];
}

export interface TopKey {
  kind: "key" | "group" | "register" | "hidden";
  key?: string;
  key_b64?: string;
  database?: number;
  /** For an item of a register group. */
  group?: string;
  group_b64?: string;
  sort?: string;
  sort_b64?: string;
  replicas?: string[];
}

export type Tone = "good" | "warn" | "bad" | "busy" | "none";

/** What an element can contain. `false`, `null` and `undefined` stand for nothing. */
export type Content = Node | string | false | null | undefined | Content[];
