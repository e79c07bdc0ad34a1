import { api } from "../api/client";
import { Resource } from "../lib/resource.svelte";

export type HistoryKind = "queue" | "topic" | "stream" | "group";
/** One value for each time; null where it is not known. */
type Values = (number | null)[];

export interface History {
  times_ms: number[];
  rates: Record<string, Values | undefined>;
  backlog: Values;
  gaps: { node: string; until_ms: number; reason: "started" | "evicted" }[];
  missing: string[];
}

export interface Line {
  name: string;
  color: string;
  values?: Values;
}

/** The broker adds a point every five seconds. */
const INTERVAL_MS = 5000;

/** All charts show the same period. */
export const period = $state({ seconds: 3600 });

/** The history of a resource, or else the traffic of clients. */
export const watchHistory = (of = (): { kind?: HistoryKind; name?: string } => ({})) =>
  new Resource<History>(
    () => api("history", { ...of(), seconds: period.seconds }),
    () => INTERVAL_MS,
  );
