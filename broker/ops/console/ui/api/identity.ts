// Mirrors broker/ops/management/src/model/identity.rs.
import type { Role } from "./cluster";
import type { Arguments, U64 } from "./objects";

export type Source = "file" | "managed" | "oidc" | "jwt" | "callout";
export type Quota = Partial<
  Record<"messages_per_second" | "bytes_per_second" | "fetch_bytes_per_second", number | U64>
>;
export type Side = "publish" | "subscribe" | "configure" | "groups" | "transactional_ids";
export type Permissions = Partial<Record<Side, { allow?: string[]; deny?: string[] }>> & { allow_responses?: boolean };

export interface Grant {
  full_access: boolean;
  permissions: Permissions | null;
  quota: Quota;
}

export interface UserAccess extends Grant {
  account: string;
  roles: string[];
  rabbitmq: Arguments | null;
  acls: Arguments[];
}

interface Defined {
  version: string;
  name: string;
  source: Source;
  read_only: boolean;
}

export interface User extends Defined {
  shadowed: boolean;
  account: string | null;
  has_password: boolean;
  admin_role: Role | null;
  allowed_connection_types: string[] | null;
  access: UserAccess[];
}

export interface NamedRole extends Defined, Grant {
  account: string | null;
  admin_role: Role | null;
}

export interface Account extends Defined {
  description: string;
  max_connections: number | null;
  max_subscriptions: number | null;
  max_payload: number | null;
  quota: Quota;
}

export interface QuotaUse {
  version: string;
  account: string;
  scope: "account" | "default_user" | "user";
  user: string | null;
  source: Source | null;
  quota: Quota;
  throttled: boolean;
  throttled_nodes: string[];
  throttled_seconds: number;
}

export interface Route {
  name: string;
  kind: string;
  account: string;
  state: "active" | "orphaned" | "suspended";
  owners: string[];
}

export interface Revocation {
  account: string;
  user: string;
  issued_until: string;
}
