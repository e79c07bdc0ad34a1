import type { Right, Role, Session } from "../api/cluster";

const ROLES: Role[] = ["rabbitmq", "viewer", "operator", "administrator"];

/** The right that allows creating, editing and deleting each kind of item without the administrator role. */
export const RIGHT_TO_CHANGE: Partial<Record<string, Right>> = {
  queue: "topology",
  exchange: "topology",
  policy: "policies",
};

export const session = $state<{ current?: Session; needsLogin: boolean; refusals: number }>({
  needsLogin: false,
  refusals: 0,
});

/** Whether the user has the role, or else the right. For display only: the broker enforces roles. */
export function hasRole(role: Role, right?: Right): boolean {
  if (right && session.current?.tag_rights?.includes(right)) return true;
  return ROLES.indexOf(session.current?.role ?? "viewer") >= ROLES.indexOf(role);
}
