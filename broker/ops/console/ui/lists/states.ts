import type { Connection, Consumer, Group, GroupMember, MqttSession } from "../api/objects";
import { link, badge } from "../lib/cells";
import { time } from "../lib/format";

export function consumerState({ paused, paused_until, active }: Consumer) {
  // An indefinite pause ends in 2262.
  if (paused_until && paused_until < "2262") return badge(`Paused until ${time(paused_until).slice(0, -4)}`, "warning");
  if (paused) return badge("Paused", "warning");
  return active ? badge("Active", "good") : badge("Idle");
}

export const clientName = ({ name, embedded, address, id }: Connection) =>
  name || (embedded ? "Embedded client" : address || id);

export const isShareGroup = ({ protocol }: Group) => protocol === "share";

/** A share group's counter leaves out the partitions whose leaders did not answer, which would look like a jump. */
export const consumed = (group: Group) => (isShareGroup(group) && !group.share ? null : group.consumed);

export function groupState({ name, state, members }: Group) {
  if (!members && name.startsWith("mainstem.to.")) return badge("Forwarder", "accent");
  return badge(state, state === "Stable" ? "good" : "muted");
}

export const memberLink = ({ client_id, id, connection }: GroupMember) =>
  connection ? link("connection", client_id || id, { id: connection }) : client_id || id;

export const sessionState = ({ connected }: MqttSession) => (connected ? badge("Connected", "good") : badge("Offline"));
