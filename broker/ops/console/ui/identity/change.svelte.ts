import { api, write } from "../api/client";
import type { Params } from "../lib/query";
import { route } from "../lib/route.svelte";
import { session } from "../lib/session.svelte";

/** The nodes that did not confirm the latest change. */
export const unconfirmed = $state({ nodes: [] as string[] });

export const itemUrl = (list: string, name: string, params?: Params) =>
  api(`${list}/${encodeURIComponent(name)}`, params);

export async function change(method: "PUT" | "DELETE", url: string, body?: object, version?: string) {
  unconfirmed.nodes = (await write<{ missing: string[] }>(method, url, body, version)).missing;
}

/** The account that forms propose. Nothing should be granted in the system account by accident. */
export function proposedAccount(): string {
  const { account = "", accounts = [] } = session.current ?? {};
  const selected = route.params.account ?? account;
  return (selected === "$SYS" && accounts.find((name) => name !== selected)) || selected;
}
