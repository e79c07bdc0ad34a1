import { api, type ApiError, asError, get } from "../api/client";
import type { Message, Messages, Source } from "../api/data";
import { live, poll } from "../lib/live.svelte";
import type { Params } from "../lib/query";
import { messageId } from "./data";

const PREVIEW = { limit: 50, max_bytes: 4096 };
const TAIL_ROWS = 200;

/** One page of a source's messages, or its growing tail. */
export class Reader {
  /** Which messages: `partition` and `filter`. */
  scope = $state.raw<Params>({});
  /** Where the page is: `position`, `time`, `after` or `before`. Empty for the newest messages. */
  cursor = $state.raw<Params>({});
  tailing = $state(false);
  /** The tail fell behind and jumped to the newest messages. */
  skipped = $state(false);
  data = $state.raw<Messages>();
  error = $state.raw<ApiError>();

  constructor(private source: Source) {
    $effect(() => {
      void live.changes;
      const params = { ...this.scope, ...this.cursor };
      return poll(0, (signal) => this.#update(this.#read(params, signal), signal));
    });
    $effect(() => {
      if (this.tailing) return poll(1000, (signal) => this.#update(this.#follow(signal), signal));
    });
  }

  seek(cursor: Params, scope = this.scope) {
    Object.assign(this, { cursor, scope, tailing: false, skipped: false, data: undefined, error: undefined });
  }

  tail() {
    this.seek({});
    this.tailing = true;
  }

  #read(params: Params, signal: AbortSignal) {
    return get<Messages>(api("messages", { ...this.source, ...PREVIEW, ...params }), signal);
  }

  async #follow(signal: AbortSignal): Promise<Messages | undefined> {
    const shown = this.data;
    if (!shown) return;
    const page = await this.#read({ ...this.scope, after: shown.next, limit: TAIL_ROWS }, signal);
    // A reload has replaced the rows meanwhile.
    if (this.data !== shown) return;
    if (page.more) {
      this.skipped = true;
      return this.#read(this.scope, signal);
    }
    const items = [...shown.items, ...page.items];
    // Dropping rows would invalidate the cursor to older messages, so a full tail is read anew.
    if (items.length > 2 * TAIL_ROWS) return this.#read({ ...this.scope, limit: TAIL_ROWS }, signal);
    return { ...page, items, previous: shown.previous };
  }

  async #update(request: Promise<Messages | undefined>, signal: AbortSignal) {
    try {
      const data = await request;
      if (data) Object.assign(this, { data, error: undefined });
    } catch (thrown) {
      if (!signal.aborted) this.error = asError(thrown);
    }
    return this.error;
  }
}

export async function readInFull(source: Source, message: Message): Promise<Message> {
  const { position, partition } = message;
  const {
    items: [found],
  } = await get<Messages>(api("messages", { ...source, position, partition, limit: 1, max_bytes: 16 << 20 }));
  if (!found || messageId(found) !== messageId(message)) throw new Error("This message is no longer stored.");
  return found;
}
