// Mirrors the fields of broker/ops/management/src/model that the console uses.

/** A 64-bit integer in decimal. Never convert it to a number. */
export type U64 = string;
export type Protocol = "nats" | "mqtt" | "amqp" | "stomp" | "kafka" | "http";
export type Arguments = Record<string, unknown>;

export interface Page<T> {
  items: T[];
  total: number;
  missing?: string[];
  warnings?: string[];
}

export interface Stats {
  messages: number;
  bytes: number;
  first_sequence: U64;
  last_sequence: U64;
  last_time: string | null;
  subjects: number;
  consumers: number;
  leader: string;
  followers: { node: string; online: boolean; lag: number }[];
}

export interface Stream {
  version: string;
  name: string;
  description: string;
  internal: boolean;
  subjects: string[];
  warnings?: string[];
  sources: string[];
  storage: string;
  retention: string;
  max_messages: U64 | null;
  max_bytes: U64 | null;
  max_age_seconds: number | null;
  max_messages_per_subject: U64 | null;
  max_message_bytes: U64 | null;
  max_consumers: U64 | null;
  duplicate_window_seconds: number | null;
  discard: string;
  replicas: number;
  created: string;
  stats: Stats | null;
}

export interface Bucket {
  name: string;
  kind: "kv" | "object";
  stream: string;
  history: number | null;
  ttl_seconds: number | null;
  storage: string;
  stats: Stats | null;
}

export interface Topic {
  version: string;
  name: string;
  partitions: number;
  replicas: number;
  settings: Record<string, string>;
  defaults: Record<string, string>;
  messages: number | null;
  bytes: number | null;
  tier?: Record<"local_bytes" | "remote_bytes" | "backlog_bytes", number | null>;
  produced: U64 | null;
  warnings: string[];
  deletion_warning?: string;
  partition_list: Partition[];
}

export interface Partition {
  partition: number;
  start_offset: U64 | null;
  end_offset: U64 | null;
  stats: Stats | null;
}

export interface Queue {
  name: string;
  type: string;
  durable: boolean;
  auto_delete: boolean;
  exclusive: boolean;
  arguments: Arguments;
  ignored_arguments?: string[];
  policy: string | null;
  stats: Stats | null;
  counts: { ready: number; unacknowledged: number; consumers: number; published: number; delivered: number } | null;
}

export interface Policy {
  version: string;
  name: string;
  pattern: string;
  apply_to: string;
  priority: number;
  definition: Arguments;
  queues: number;
}

export interface Exchange {
  name: string;
  type: string;
  durable: boolean;
  auto_delete: boolean;
  internal: boolean;
  arguments: Arguments;
}

export interface Binding {
  id: string;
  source: string;
  destination: string;
  destination_type: "queue" | "exchange";
  routing_key: string;
  arguments: Arguments;
  suspended?: boolean;
}

export interface Connection {
  id: string;
  protocol: Protocol;
  node: string;
  account: string;
  user: string | null;
  name: string;
  client: string;
  address: string;
  tls: boolean;
  websocket: boolean;
  embedded: boolean;
  since: string;
  subscriptions: number;
  unacknowledged: number;
  pending_bytes: number;
  messages_in: number;
  messages_out: number;
  bytes_in: number;
  bytes_out: number;
  subscription_list: { target: string; queue: boolean; id: string; group: string | null; partitions: number[] }[];
}

export interface MqttSession {
  name: string;
  connected: boolean;
  node: string | null;
  connection: string | null;
  user: string | null;
  address: string | null;
  version: string | null;
  since: string;
  expiry_seconds: number;
  will_topic: string | null;
  subscriptions: number;
  inflight: number;
  backlog: number | null;
  subscription_list: { filter: string; qos: number }[];
}

export interface Consumer {
  stream: string;
  name: string;
  durable: boolean;
  push: boolean;
  active: boolean;
  paused: boolean;
  paused_until: string | null;
  filters: string[];
  lag: number;
  unacknowledged: number;
  redelivered: number;
  delivered: number;
  delivered_sequence: U64;
  ack_floor: U64;
  last_delivery: string | null;
}

export interface LeafLink {
  name: string;
  node: string;
  id: number | null;
  account: string;
  role: "hub" | "leaf" | null;
  domain: string | null;
  address: string;
  state: "connected" | "connecting" | "disabled";
  since: string;
  error: string | null;
  tls: boolean;
  rtt_ms: number | null;
  in_messages: number;
  out_messages: number;
  pending_bytes: number;
}

export interface Bridge {
  name: string;
  address: string;
  state: "connecting" | "connected" | "waiting" | "given_up" | "elsewhere";
  node: string | null;
  since_ms: number;
  error: string | null;
  waiting: number | null;
  in: BridgeCounts;
  out: BridgeCounts;
  refused_filters: { filter: string; by: string; reason: string }[];
}

interface BridgeCounts {
  messages: number;
  undeliverable: number;
  stalled: boolean;
}

export interface GroupMember {
  id: string;
  instance_id: string | null;
  client_id: string;
  host: string;
  connection: string | null;
  assignments: { topic: string; partitions: number[] }[];
}

export interface ShareCounts {
  in_flight: number;
  redelivered: number;
  awaiting_dead_letter: number;
}

export interface Group {
  name: string;
  protocol: string;
  state: string;
  members: number;
  topics: string[];
  lag: number | null;
  consumed: U64;
  share?: ShareCounts;
  settings?: Record<string, string>;
  member_list: GroupMember[];
  warnings?: string[];
  partitions: {
    owner: string | null;
    topic: string;
    partition: number;
    offset: U64;
    committed: boolean;
    end_offset: U64 | null;
    lag: number | null;
    share?: ShareCounts;
  }[];
}
