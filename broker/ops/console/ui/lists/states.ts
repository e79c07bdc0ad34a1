import type { Connection, Consumer, Group, MqttSession } from "../api/objects";
import { badge } from "../lib/cells";

export function consumerState({ paused, active }: Consumer) {
  if (paused) return badge("Paused", "warning");
  return active ? badge("Active", "good") : badge("Idle");
}

export const clientName = ({ name, embedded, address, id }: Connection) =>
  name || (embedded ? "Embedded client" : address || id);

export function groupState({ name, state, members }: Group) {
  if (!members && name.startsWith("mainstem.to.")) return badge("Forwarder", "accent");
  return badge(state, state === "Stable" ? "good" : "muted");
}

export const sessionState = ({ connected }: MqttSession) => (connected ? badge("Connected", "good") : badge("Offline"));
