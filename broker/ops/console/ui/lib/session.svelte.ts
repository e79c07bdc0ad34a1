import type { Role, Session } from "../api/cluster";

const ROLES: Role[] = ["viewer", "operator", "administrator"];

export const session = $state<{ current?: Session; needsLogin: boolean; refusals: number }>({
  needsLogin: false,
  refusals: 0,
});

/** For display only: the broker enforces roles. */
export function hasRole(role: Role): boolean {
  return ROLES.indexOf(session.current?.role ?? "viewer") >= ROLES.indexOf(role);
}
