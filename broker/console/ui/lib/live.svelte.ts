import { untrack } from "svelte";

/** `changes` counts the user's changes: each one reloads what is on screen. */
export const live = $state({ paused: false, changes: 0 });

const MAX_BACKOFF_MS = 15_000;

/**
 * Runs `step` now and then repeatedly, unless updates are paused or the tab is hidden. Runs never overlap, and a slow
 * broker is asked less often. An interval of 0 runs it once. Returns the function that stops it.
 */
export function poll(intervalMs: number, step: (signal: AbortSignal) => Promise<void>): () => void {
  const controller = new AbortController();
  let timer: number | undefined;

  async function run(first = false) {
    const started = performance.now();
    if (first || !(live.paused || document.hidden)) await step(controller.signal);
    const backoff = Math.min(3 * (performance.now() - started), MAX_BACKOFF_MS);
    if (intervalMs && !controller.signal.aborted) timer = setTimeout(run, Math.max(intervalMs, backoff));
  }

  void untrack(() => run(true));
  return () => {
    controller.abort();
    clearTimeout(timer);
  };
}
