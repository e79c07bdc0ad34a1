// What all checks share.

import { EventEmitter, on } from "node:events";

export const PATIENCE_MS = 10_000;

export function expect(condition, message) {
  if (!condition) throw new Error(message);
}

export function expectEqual(got, wanted, message) {
  expect(JSON.stringify(got) === JSON.stringify(wanted), `${message}: ${JSON.stringify(got)?.slice(0, 200)}`);
}

/** The call is refused, with this `err_code` if there is one. */
export async function expectError(wanted, call) {
  const problem = await call.then(() => null, (problem) => problem);
  expect(problem, `was not refused with ${wanted}`);
  expectEqual(problem.code, wanted, `refused otherwise (${problem})`);
}

export const numbers = (from, to) => Array.from({ length: to - from }, (_, place) => String(from + place));

export const sleep = (milliseconds) => new Promise((done) => setTimeout(done, milliseconds));

/** The next items of an iterator, which then ends. */
export async function take(iterator, count) {
  const items = [];
  const late = setTimeout(() => iterator.stop(), PATIENCE_MS);
  for await (const item of iterator) {
    if (items.push(item) === count) break;
  }
  clearTimeout(late);
  expect(items.length === count, `got ${items.length} of ${count}`);
  return items;
}

/** What a callback is given, one after the other. */
export function inbox() {
  const emitter = new EventEmitter();
  const items = on(emitter, "item", { signal: AbortSignal.timeout(6 * PATIENCE_MS) });
  return { put: (item) => emitter.emit("item", item), next: async () => (await items.next()).value[0] };
}

/** Runs the checks, says what came of them, and ends. */
export async function report(client, checks) {
  const [passed, failed] = [[], {}];
  for (const check of checks) {
    await check().then(() => passed.push(check.name), (problem) => (failed[check.name] = String(problem)));
  }
  console.log(JSON.stringify({ client, passed, failed }));
  process.exit(Object.keys(failed).length > 0 ? 1 : 0);
}
