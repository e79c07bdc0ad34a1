import { createContext, untrack } from "svelte";
import { api } from "../api/client";
import type { Overview, Traffic } from "../api/cluster";
import { sum } from "../lib/format";
import { PROTOCOL_IDS } from "../lib/protocols";
import { Resource } from "../lib/resource.svelte";
import { route } from "../lib/route.svelte";
import { restore, save } from "../lib/storage";

export type Counter = Exclude<keyof Traffic, "connections">;
/** Rates per second, in the order of `PROTOCOL_IDS`. `time` is in seconds. */
export type Sample = { time: number } & Record<Counter, number[]>;

const HISTORY_SECONDS = 3600;
/** Rates are averaged over about this time, so that slow traffic does not look like bursts. */
const WINDOW_SECONDS = 7;

/** Uses each node's own clock, and leaves out nodes that restarted or did not answer. */
function rates(before: Overview, after: Overview, counter: Counter): number[] {
  return PROTOCOL_IDS.map((protocol) =>
    sum(
      after.nodes.map(({ name, stats }) => {
        const earlier = before.nodes.find((node) => node.name === name)?.stats;
        if (!stats || earlier?.started !== stats.started || stats.time_ms <= earlier.time_ms) return 0;
        const growth = (stats.protocols[protocol]?.[counter] ?? 0) - (earlier.protocols[protocol]?.[counter] ?? 0);
        return (Math.max(growth, 0) * 1000) / (stats.time_ms - earlier.time_ms);
      }),
    ),
  );
}

/** Watches the cluster on every page, so that alarms are visible and the charts' history has no holes. */
export class Monitor {
  readonly overview = new Resource<Overview>(
    () => api("overview"),
    () => (route.page === "overview" ? 2000 : 10_000),
  );
  history = $state.raw<Sample[]>([]);
  #readings: { time: number; data: Overview }[] = [];

  /** The history survives a reload under `key`. */
  constructor(key: string) {
    this.history = restore<Sample[]>("sessionStorage", key) ?? [];
    $effect(() => {
      const data = this.overview.data;
      if (data) untrack(() => this.#record(data));
    });
    $effect(() => {
      const keep = () => save("sessionStorage", key, this.history);
      addEventListener("pagehide", keep);
      return () => removeEventListener("pagehide", keep);
    });
  }

  #record(data: Overview) {
    const [time, previous] = [Date.now() / 1000, this.#readings.at(-1)];
    if (previous && Math.abs(time - previous.time) < 1) return;
    const recent = this.#readings.filter((reading) => Math.abs(time - reading.time) < WINDOW_SECONDS);
    this.#readings = [...recent, { time, data }];
    if (!previous) return;
    const of = (counter: Counter) => rates((recent[0] ?? previous).data, data, counter);
    this.history = [
      ...this.history.filter((sample) => sample.time < time && time - sample.time < HISTORY_SECONDS),
      {
        time,
        messages_in: of("messages_in"),
        messages_out: of("messages_out"),
        bytes_in: of("bytes_in"),
        bytes_out: of("bytes_out"),
      },
    ];
  }
}

export const [getMonitor, setMonitor] = createContext<Monitor>();
