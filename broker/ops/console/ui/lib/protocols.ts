import type { EntryKind } from "../api/data";
import type { Protocol } from "../api/objects";

/** The colours suit both themes. */
export const PROTOCOLS: Record<Protocol, { label: string; color: string }> = {
  nats: { label: "NATS", color: "#2f8fea" },
  mqtt: { label: "MQTT", color: "#9d6bf0" },
  amqp: { label: "AMQP", color: "#ea8023" },
  stomp: { label: "STOMP", color: "#e0568f" },
  kafka: { label: "Kafka", color: "#16a58c" },
  http: { label: "HTTP", color: "#8391a5" },
};

export const PROTOCOL_IDS = Object.keys(PROTOCOLS) as Protocol[];

export const ENTRY_KINDS: Record<EntryKind, string> = {
  subject: "NATS subject",
  mqtt: "MQTT topic",
  topic: "Kafka topic",
  exchange: "AMQP exchange",
  queue: "Queue",
};

/** A subject that matches a filter or a `mainstem.from` pattern. */
export const exampleSubject = (filter: string) => filter.replace(/(?<=^|\.)(\*|>|\{\w+\})(?=\.|$)/g, "example");
