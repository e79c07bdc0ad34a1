import type { FlowNode } from "../api/data";
import type { IconName } from "../components/icons";
import { PROTOCOLS } from "../lib/protocols";
import { href } from "../lib/route.svelte";

export const KINDS: Record<FlowNode["kind"], { label: string; icon: IconName; role: "route" | "store" | "reader" }> = {
  subject: { label: "Subject", icon: "send", role: "route" },
  exchange: { label: "Exchange", icon: "exchange", role: "route" },
  mapping: { label: "Mapping", icon: "exchange", role: "route" },
  stream_export: { label: "Stream export", icon: "bridge", role: "route" },
  service_export: { label: "Service export", icon: "bridge", role: "route" },
  stream_import: { label: "Stream import", icon: "bridge", role: "route" },
  service_import: { label: "Service import", icon: "bridge", role: "route" },
  account: { label: "Importer", icon: "account", role: "route" },
  stream: { label: "Stream", icon: "stream", role: "store" },
  bucket: { label: "Bucket", icon: "bucket", role: "store" },
  queue: { label: "Queue", icon: "queue", role: "store" },
  topic: { label: "Topic", icon: "topic", role: "store" },
  consumer: { label: "Consumer", icon: "consumer", role: "reader" },
  group: { label: "Group", icon: "consumer", role: "reader" },
  subscriber: { label: "Subscriber", icon: "connection", role: "reader" },
  session: { label: "Session", icon: "session", role: "reader" },
  shared_subscription: { label: "Shared", icon: "session", role: "reader" },
  bridge: { label: "Bridge", icon: "flow", role: "reader" },
};

export function colorOf({ inactive, protocol }: FlowNode): string {
  if (inactive) return "var(--warning)";
  return protocol ? PROTOCOLS[protocol].color : "var(--muted)";
}

/** Whether the traced message does not take this step: the step is inactive, or messages come from it. */
export const isAside = ({ kind, inactive }: FlowNode) =>
  !!inactive || kind === "stream_import" || kind === "service_export";

export function pageOf({ kind, name, protocol }: FlowNode, parent?: FlowNode): string | undefined {
  switch (kind) {
    case "subject":
    case "mapping":
    case "stream_export":
    case "service_export":
    case "stream_import":
    case "service_import":
    case "account":
    case "bridge":
    case "shared_subscription":
      return undefined;
    case "subscriber":
    case "consumer":
      if (parent?.kind === "queue") return href("queue", { name: parent.name, tab: "Consumers" });
      if (kind === "consumer" && parent?.kind === "stream") return href("consumer", { stream: parent.name, name });
      return href("connections", { protocol });
    default:
      return href(kind, { name });
  }
}
