// Values for tables and fact lists. `Value.svelte` renders them, always as text.
import type { Arguments, Protocol, Stats } from "../api/objects";
import { type Count, count, nodeName } from "./format";
import { PROTOCOLS } from "./protocols";
import type { Params } from "./query";
import { href } from "./route.svelte";

export type Tone = "muted" | "accent" | "good" | "warning" | "critical";
export type Part = { text: string; href?: string; external?: boolean; color?: string; code?: boolean; title?: string };
export type Cell = Part | string | number | false | null | undefined | Cell[];

export interface Column<T> {
  label: string;
  /** The API's sort key. */
  sort?: string;
  numeric?: boolean;
  cell?: (row: T) => Cell;
  /** Shows how fast this counter grows, instead of a cell. */
  rate?: (row: T) => Count;
}

export function parts(cell: Cell): Part[] {
  if (Array.isArray(cell)) return cell.flatMap(parts);
  if (typeof cell === "number") return [{ text: count(cell) }];
  return cell ? [typeof cell === "string" ? { text: cell } : cell] : [];
}

export const link = (page: string, text: string, params: Params = { name: text }): Part => ({
  text,
  href: href(page, params),
});
export const badge = (text: string, tone: Tone = "muted"): Part => ({ text, color: `var(--${tone})` });
export const code = (text?: string | null): Cell => text && { text, code: true };
export const node = (name: string | null): Cell => name && { text: nodeName(name), title: name };
export const protocol = (id: Protocol): Part => ({ text: PROTOCOLS[id].label, color: PROTOCOLS[id].color });
export const lag = (value: number | null): Cell => (value ? badge(count(value), "warning") : value);

export function flags(values: Record<string, boolean>): Cell {
  return Object.entries(values).map(([name, set]) => set && badge(name));
}

export function settings(values: Arguments): Cell {
  return Object.entries(values).map(([name, value]) =>
    code(`${name}=${typeof value === "string" ? value : JSON.stringify(value)}`),
  );
}

export function replicas(stats: Stats | null): Cell {
  if (!stats) return badge("No leader", "critical");
  const followers = stats.followers
    .toSorted((one, other) => one.node.localeCompare(other.node))
    .map(({ node, online, lag }) =>
      online
        ? { ...badge(nodeName(node)), title: `Follower, ${count(lag)} entries behind` }
        : badge(`${nodeName(node)} offline`, "critical"),
    );
  return [{ ...badge(nodeName(stats.leader), "good"), title: "Leader" }, followers];
}
