import { untrack } from "svelte";
import { api, ApiError, asError, send } from "../api/client";
import type { LiveBatch, Message } from "../api/data";
import { live } from "../lib/live.svelte";
import type { Params } from "../lib/query";

export const MAX_ROWS = 300;
const RETRY_MS = 2000;

/** The messages that are published to a filter while the component that created it is mounted. */
export class Watcher {
  paused = $state(false);
  /** Newest first. */
  messages = $state.raw<Message[]>([]);
  received = $state(0);
  /** Messages that the broker left out, and those that arrived during a pause. */
  skipped = $state(0);
  skippedInPause = $state(0);
  /** The view was interrupted, so an unknown number of messages is absent. */
  gap = $state(false);
  /** The last batch. */
  data = $state.raw<LiveBatch>();
  error = $state.raw<ApiError>();
  #attempt = $state(0);

  constructor(params: Params) {
    // Publishing counts as a change, and must not interrupt the view. "Try again" does too.
    $effect(() => {
      if (live.changes && untrack(() => this.error)) untrack(() => this.#attempt++);
    });
    $effect(() => {
      void this.#attempt;
      const controller = new AbortController();
      let timer: number | undefined;
      untrack(() => this.#read(params, controller.signal)).catch((thrown: unknown) => {
        if (controller.signal.aborted) return;
        this.error = asError(thrown);
        this.gap ||= this.data !== undefined;
        if (this.error.transient) timer = setTimeout(() => this.#attempt++, RETRY_MS);
        else this.data = undefined;
      });
      return () => {
        controller.abort();
        clearTimeout(timer);
      };
    });
  }

  clear() {
    Object.assign(this, { messages: [], received: 0, skipped: 0, skippedInPause: 0, gap: false });
  }

  /** Reads events until the stream fails. */
  async #read(params: Params, signal: AbortSignal) {
    const response = await send("GET", api("messages/live", params), undefined, signal);
    const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
    let rest = "";
    for (;;) {
      const chunk = await reader?.read().catch(() => undefined);
      if (chunk?.value === undefined) throw new ApiError(0, "The connection to the broker was lost.");
      const events = (rest + chunk.value).split("\n\n");
      rest = events.pop() ?? "";
      for (const event of events) {
        const data = JSON.parse(event.slice(event.indexOf("{")));
        if (event.startsWith("event: error")) throw new ApiError(data.status, data.error);
        this.#add(data);
      }
    }
  }

  #add(batch: LiveBatch) {
    Object.assign(this, { data: batch, error: undefined, gap: this.gap || batch.gap });
    if (this.paused || live.paused) {
      this.skippedInPause += batch.items.length + batch.skipped;
      return;
    }
    this.skipped += batch.skipped;
    if (!batch.items.length) return;
    // The broker's numbers start again with each connection.
    const added = batch.items.map((message) => ({ ...message, position: String(++this.received) }));
    this.messages = [...added.reverse(), ...this.messages].slice(0, MAX_ROWS);
  }
}
