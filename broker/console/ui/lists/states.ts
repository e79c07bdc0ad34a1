import type { Consumer, Group, MqttSession } from "../api/objects";
import { badge } from "../lib/cells";

export function consumerState({ paused, active }: Consumer) {
  if (paused) return badge("Paused", "warning");
  return active ? badge("Active", "good") : badge("Idle");
}

export const groupState = ({ state }: Group) => badge(state, state === "Stable" ? "good" : "muted");
export const sessionState = ({ connected }: MqttSession) => (connected ? badge("Connected", "good") : badge("Offline"));
