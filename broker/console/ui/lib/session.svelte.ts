import type { Role, Session } from "../api/cluster";

const ROLES: Role[] = ["viewer", "operator", "administrator"];

export const session = $state<{ current?: Session; needsLogin: boolean }>({ needsLogin: false });

/** For display only: the broker enforces roles. */
export function hasRole(role: Role): boolean {
  return ROLES.indexOf(session.current?.role ?? "viewer") >= ROLES.indexOf(role);
}
