import { api, type ApiError, asError, get } from "../api/client";
import type { Message, Messages, Source } from "../api/data";
import { live, poll } from "../lib/live.svelte";
import type { Params } from "../lib/query";
import { messageId } from "./data";

const PREVIEW = { limit: 50, max_bytes: 4096 };
const TAIL_ROWS = 200;

/** One page of a source's messages, or its growing tail. */
export class Reader {
  /** Which messages: `partition`, `filter`, and the conditions of a search. */
  scope = $state.raw<Params>({});
  /** Where the page is: `position`, `time`, `after` or `before`. Empty for the newest messages. */
  cursor = $state.raw<Params>({});
  tailing = $state(false);
  /** The tail fell behind and jumped to the newest messages. */
  skipped = $state(false);
  data = $state.raw<Messages>();
  error = $state.raw<ApiError>();
  cancelled = $state(false);
  /** A search has neither filled its page nor reached the end. */
  readonly searching = $derived(
    !this.cancelled && !this.tailing && Number(this.data?.scan?.remaining) > 0 && this.#room > 0,
  );

  constructor(private source: Source) {
    $effect(() => {
      void live.changes;
      const params = { ...this.scope, ...this.cursor };
      return poll(0, (signal) => this.#update(this.#read(params, signal), signal));
    });
    $effect(() => {
      if (this.searching) return poll(0, (signal) => this.#search(signal));
    });
    $effect(() => {
      if (this.tailing) return poll(1000, (signal) => this.#update(this.#follow(signal), signal));
    });
  }

  seek(cursor: Params, scope = this.scope) {
    Object.assign(this, { cursor, scope, tailing: false, skipped: false, cancelled: false });
    Object.assign(this, { data: undefined, error: undefined });
  }

  #read(params: Params, signal: AbortSignal) {
    return get<Messages>(api("messages", { ...this.source, ...PREVIEW, ...params }), signal);
  }

  get #room() {
    return PREVIEW.limit - (this.data?.items.length ?? 0);
  }

  /** Each request scans for about a second. */
  async #search(signal: AbortSignal) {
    while (this.searching && !signal.aborted) {
      if (await this.#update(this.#scanFurther(signal), signal)) return this.error;
    }
  }

  async #scanFurther(signal: AbortSignal): Promise<Messages | undefined> {
    const shown = this.data;
    if (!shown?.scan) return;
    const forward = this.cursor.position ?? this.cursor.time ?? this.cursor.after;
    const cursor = forward ? { after: shown.next } : { before: shown.previous };
    const page = await this.#read({ ...this.scope, ...cursor, limit: this.#room }, signal);
    if (this.data !== shown || !page.scan) return;
    const scan = { ...page.scan, positions: String(BigInt(shown.scan.positions) + BigInt(page.scan.positions)) };
    for (const name of ["messages", "bytes", "undecoded"] as const) scan[name] += shown.scan[name];
    const [older, newer] = forward ? [shown, page] : [page, shown];
    const items = [...older.items, ...newer.items];
    // Partitions are scanned at different speeds.
    if (this.source.kind === "topic") items.sort((one, other) => Date.parse(one.time) - Date.parse(other.time));
    // A partition that is back has resumed from the cursor, so only the last request says what is missing.
    const { warnings, unavailable_partitions } = page;
    return { ...newer, previous: older.previous, items, scan, warnings, unavailable_partitions };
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
    return { ...page, items, previous: shown.previous, scan: shown.scan };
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
