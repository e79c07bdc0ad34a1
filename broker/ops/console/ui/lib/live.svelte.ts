import { untrack } from "svelte";
import type { ApiError } from "../api/client";

/** `changes` counts the user's changes: each one reloads what is on screen. */
export const live = $state({ paused: false, changes: 0 });

const MAX_BACKOFF_MS = 15_000;
const RETRY_MS = 2000;

/**
 * Runs `step` now and then repeatedly, unless updates are paused or the tab is hidden. Runs never overlap, and a slow
 * broker is asked less often. With an interval of 0, it repeats only while `step` returns a transient error.
 * Returns the function that stops it.
 */
export function poll(intervalMs: number, step: (signal: AbortSignal) => Promise<ApiError | undefined>): () => void {
  const controller = new AbortController();
  let timer: number | undefined;

  async function run(first = false) {
    const started = performance.now();
    if (first || !(live.paused || document.hidden)) {
      const error = await step(controller.signal);
      if (!intervalMs && !error?.transient) return;
    }
    const backoff = Math.min(3 * (performance.now() - started), MAX_BACKOFF_MS);
    if (!controller.signal.aborted) timer = setTimeout(run, Math.max(intervalMs || RETRY_MS, backoff));
  }

  void untrack(() => run(true));
  return () => {
    controller.abort();
    clearTimeout(timer);
  };
}
