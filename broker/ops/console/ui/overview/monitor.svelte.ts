import { createContext } from "svelte";
import { api } from "../api/client";
import type { Overview } from "../api/cluster";
import { Resource } from "../lib/resource.svelte";
import { route } from "../lib/route.svelte";

/** Watches the cluster on every page, so that alarms are visible. */
export class Monitor {
  readonly overview = new Resource<Overview>(
    () => api("overview"),
    () => (route.page === "overview" ? 2000 : 10_000),
  );
}

export const [getMonitor, setMonitor] = createContext<Monitor>();
