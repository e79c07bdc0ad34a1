// Mirrors broker/ops/management/src/model/cluster.rs and broker/ops/management/src/access.
import type { Protocol } from "./objects";

export interface Overview {
  cluster: string;
  node: string;
  version: string;
  build_warning?: string;
  totals: Record<"connections" | "streams" | "topics" | "queues" | "buckets" | "messages" | "bytes", number>;
  partial_totals?: string[];
  nodes: ClusterNode[];
  replication: Record<"groups" | "healthy" | "degraded" | "unavailable" | "max_lag" | "under_replicated", number>;
  alarms: { severity: "critical" | "warning"; kind: string; node: string | null; message: string }[];
}

export interface ClusterNode {
  name: string;
  zone: string | null;
  state: string;
  online: boolean;
  metadata_leader: boolean;
  stats: NodeStats | null;
}

export interface NodeStats {
  version: string;
  started: string;
  time_ms: number;
  protocols: Partial<Record<Protocol, Traffic>>;
  cpu_seconds: number;
  cores: number;
  memory_bytes: number;
  open_files: number;
  disk_free_bytes: number;
  groups: number;
  groups_led: number;
  integrity?: Integrity | null;
  tier_requests?: Record<string, Record<"requests" | "errors" | "bytes", number>>;
}

export interface Integrity {
  scrubbing: boolean;
  verified_bytes: number;
  total_bytes: number;
  scrub_completed: string | null;
  scrub_due: string | null;
  damage_found: number;
  damage_repaired: number;
  damage_outstanding: number;
  pending_erasures: number;
}

export type Traffic = Record<"connections" | "messages_in" | "messages_out" | "bytes_in" | "bytes_out", number>;

export type Role = "rabbitmq" | "viewer" | "operator" | "administrator";

/** A part of a role that RabbitMQ's tags grant separately. */
export type Right = "messages" | "own_connections" | "topology" | "policies" | "viewer";

export interface Session {
  user: string | null;
  role: Role;
  tag_rights?: Right[];
  account: string;
  accounts: string[];
  sees_all: boolean;
  logged_in: boolean;
  can_log_in: boolean;
  issuer: string | null;
  expires_in_ms: number | null;
}

export interface AuditEntry {
  id: string;
  time: string;
  user: string | null;
  address: string | null;
  via: string;
  account: string;
  action: string;
  target: string;
  outcome: "ok" | "refused" | "failed" | "unknown";
  error: string | null;
}
