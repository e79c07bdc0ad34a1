// Mirrors the types of broker/ops/management/src/message_ops.
import type { Protocol, U64 } from "./objects";

/** Where messages are read from. */
export type Source = { kind: "stream" | "topic" | "queue" | "bucket" | "retained"; name?: string };
/** Where a message enters the broker. */
export type EntryKind = "subject" | "mqtt" | "topic" | "exchange" | "queue";

export interface Messages {
  items: Message[];
  next: string;
  more: boolean;
  previous: string | null;
  restricted: boolean;
  /** Present for a search. */
  scan?: Scan;
  unavailable_partitions?: number[];
  warnings?: string[];
}

export interface Scan {
  messages: number;
  bytes: number;
  undecoded: number;
  positions: U64;
  remaining: U64;
}

export interface Message {
  position: U64;
  partition: number | null;
  time: string;
  address: string;
  key: Data | null;
  value: Data | null;
  headers: { name: string; value: Data | null }[];
  properties: Record<string, string>;
  dead_letter: { queue: string; reason: string; count: number } | null;
  trace?: { id: string; sampled: boolean; url: string | null };
  amqp_properties?: string;
  header_block?: string;
}

export interface LiveBatch {
  items: Message[];
  skipped: number;
  gap: boolean;
  warnings?: string[];
  missing: string[];
  restricted: boolean;
}

export interface Imported {
  duplicate: boolean;
  omitted: ("user_id" | "route")[];
}

export interface Data {
  size: number;
  format: "text" | "json" | "avro" | "protobuf" | "binary";
  text: string | null;
  /** The stored bytes, if they differ from `text`. */
  base64: string | null;
  truncated: boolean;
  schema_id: number | null;
  error: string | null;
}

export interface Replayed {
  replayed: number;
  skipped: number;
  reasons: string[];
  cursor: string | null;
}

export interface OffsetChange {
  partition: number | null;
  before: U64 | null;
  after: U64;
}

export interface RetainedLevel {
  items: { level: string; topic: string; descendants: number; message: Message | null }[];
  next: string | null;
  complete: boolean;
}

export interface Schema {
  subject: string;
  format: "AVRO" | "JSON" | "PROTOBUF";
  version: number;
  id: number;
  versions: number[];
  compatibility: string;
  inherits_compatibility: boolean;
  compatibility_version: string;
}

export interface SchemaCheck {
  compatible: boolean;
  compatibility: string;
  reasons: string[];
  existing_version: number | null;
}

export interface SchemaVersion extends Schema {
  schema: string;
  references: { name: string; subject: string; version: number }[];
}

export interface Flow {
  nodes: FlowNode[];
  edges: FlowEdge[];
  warnings: string[];
}

export interface Sharing {
  items: SharingEntry[];
  omitted: number;
}

export interface SharingEntry {
  kind: FlowNode["kind"];
  subject: string;
  targets: string[];
  accounts: string[] | null;
  is_private: boolean;
  inactive: string | null;
}

export interface FlowEdge {
  from: string;
  to: string;
  label: string | null;
}

export interface FlowNode {
  id: string;
  depth: number;
  name: string;
  protocol: Protocol | null;
  node: string | null;
  detail: string | null;
  inactive: string | null;
  kind:
    | "subject"
    | "mapping"
    | "stream_export"
    | "service_export"
    | "stream_import"
    | "service_import"
    | "account"
    | "exchange"
    | "stream"
    | "bucket"
    | "queue"
    | "topic"
    | "consumer"
    | "group"
    | "subscriber"
    | "session"
    | "shared_subscription"
    | "bridge";
  total: U64 | null;
  stored: U64 | null;
  lag: U64 | null;
}
