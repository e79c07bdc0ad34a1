/** A limit as it is typed. Anything but a number from 0 up means that there is none. */
export const limitOf = (text?: string) => (text && /^\+?\d+(\.\d+)?$/.test(text.trim()) ? Number(text) : Infinity);

/** The entries of `after` that differ from `before`, with null for those that were removed or emptied. */
export function difference(before: Record<string, string>, after: Record<string, string>) {
  const names = Object.keys({ ...before, ...after }).filter((name) => (before[name] ?? "") !== (after[name] ?? ""));
  return Object.fromEntries(names.map((name) => [name, after[name] || null]));
}
