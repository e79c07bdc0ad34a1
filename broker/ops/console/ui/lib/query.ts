export type Params = Record<string, string | number | boolean | null | undefined>;

/** Omits absent parameters, but keeps empty ones. */
export function withQuery(path: string, params: Params): string {
  const query = new URLSearchParams();
  for (const [name, value] of Object.entries(params)) {
    if (value !== undefined && value !== null) query.set(name, String(value));
  }
  return query.size ? `${path}?${query}` : path;
}

export function parseHash(hash: string): { page: string; params: Record<string, string | undefined> } {
  const [, page, query] = /^#\/([^?]*)(.*)/.exec(hash) ?? [];
  return { page: page || "overview", params: Object.fromEntries(new URLSearchParams(query)) };
}
