import { type ApiError, asError, get } from "../api/client";
import type { Count } from "./format";
import { live, poll } from "./live.svelte";

const RATE_SAMPLES = 6;
const RATE_MAX_AGE_MS = 30_000;

/** A GET response that stays current while the component that created it is mounted. */
export class Resource<T> {
  #samples = $state.raw<{ url: string; time: number; data: T }[]>([]);
  error = $state.raw<ApiError>();

  constructor(source: () => string, intervalMs = () => 2000) {
    const url = $derived(source());
    const interval = $derived(intervalMs());
    $effect(() => {
      void live.changes;
      const current = url;
      return poll(interval, (signal) => this.#load(current, signal));
    });
  }

  get data(): T | undefined {
    return this.#samples.at(-1)?.data;
  }

  /** A counter's recent growth per second. Null until it was read twice, and after it was reset. */
  rate(counter: (data: T) => Count): number | null {
    const readings = this.#samples.flatMap(({ time, data }) => {
      const value = counter(data) ?? null;
      return value === null ? [] : { time, value: BigInt(value) };
    });
    const [first, last] = [readings[0], readings.at(-1)];
    if (!first || !last || last.time - first.time < 1000 || last.value < first.value) return null;
    return (Number(last.value - first.value) * 1000) / (last.time - first.time);
  }

  async #load(url: string, signal: AbortSignal) {
    try {
      const data = await get<T>(url, signal);
      const time = performance.now();
      const recent = this.#samples.filter((sample) => time - sample.time < RATE_MAX_AGE_MS);
      this.#samples = [...recent, { url, time, data }].slice(-RATE_SAMPLES);
      this.error = undefined;
    } catch (thrown) {
      if (signal.aborted) return;
      this.error = asError(thrown);
      // The last response stays visible during an outage, but not once its object is gone or forbidden.
      if ([403, 404].includes(this.error.status) || this.#samples.at(-1)?.url !== url) this.#samples = [];
    }
    return this.error;
  }
}
