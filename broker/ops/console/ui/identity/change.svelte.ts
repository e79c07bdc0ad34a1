import { api, write } from "../api/client";
import type { Route } from "../api/identity";
import type { Params } from "../lib/query";
import { route } from "../lib/route.svelte";
import { session } from "../lib/session.svelte";

/** The nodes that did not confirm the latest change. */
export const unconfirmed = $state({ nodes: [] as string[] });

/** The routes that the latest change has suspended, or left without an owner. */
export const affected = $state({ routes: [] as Route[] });

export const itemUrl = (list: string, name: string, params?: Params) =>
  api(`${list}/${encodeURIComponent(name)}`, params);

export async function change(method: "PUT" | "DELETE", url: string, body?: object, version?: string) {
  const { missing, routes = [] } = await write<{ missing: string[]; routes?: Route[] }>(method, url, body, version);
  unconfirmed.nodes = missing;
  affected.routes = routes.filter(({ state }) => state !== "active");
}

/** The account that forms propose. Nothing should be granted in the system account by accident. */
export function proposedAccount(): string {
  const { account = "", accounts = [] } = session.current ?? {};
  const selected = route.params.account ?? account;
  return (selected === "$SYS" && accounts.find((name) => name !== selected)) || selected;
}
