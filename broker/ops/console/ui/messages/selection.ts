// What the message browser reads. It is kept in the URL, so that it survives a reload and can be shared.
import { route, setParams } from "../lib/route.svelte";

/** Search conditions besides `text`. The URL's `search` belongs to the lists on the same page. */
export const CONDITIONS = ["key", "header", "field", "since", "until"] as const;
const NAMES = ["position", "time", "partition", "filter", "text", ...CONDITIONS] as const;

export type Selection = Partial<Record<(typeof NAMES)[number], string>>;

export const loadSelection = (): Selection => Object.fromEntries(NAMES.map((name) => [name, route.params[name]]));

export function saveSelection(selection: Selection) {
  setParams(Object.fromEntries(NAMES.map((name) => [name, selection[name]])));
}

/** The API's parameters: where to start, and which messages to read. */
export function toParams({ position, time, text, ...scope }: Selection) {
  return { cursor: { position, time }, scope: { ...scope, search: text } };
}
