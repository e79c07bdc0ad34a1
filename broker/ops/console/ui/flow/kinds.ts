import type { FlowNode } from "../api/data";
import type { IconName } from "../components/icons";
import { PROTOCOLS } from "../lib/protocols";
import { href } from "../lib/route.svelte";

export const KINDS: Record<FlowNode["kind"], { label: string; icon: IconName; role: "route" | "store" | "reader" }> = {
  subject: { label: "Subject", icon: "send", role: "route" },
  exchange: { label: "Exchange", icon: "exchange", role: "route" },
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

export const colorOf = (node: FlowNode) => (node.protocol ? PROTOCOLS[node.protocol].color : "var(--muted)");

export function pageOf({ kind, name, protocol }: FlowNode, parent?: FlowNode): string | undefined {
  switch (kind) {
    case "subject":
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
