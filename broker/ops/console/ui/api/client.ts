import { capitalize } from "../lib/format";
import { type Params, withQuery } from "../lib/query";
import { route } from "../lib/route.svelte";
import { session } from "../lib/session.svelte";

const TIMEOUT_MS = 60_000;
export const SESSION_URL = "api/v1/session";

export class ApiError extends Error {
  /** `status` is 0 if there was no response. */
  constructor(
    readonly status: number,
    message: string,
  ) {
    super(capitalize(message));
  }

  /** The same request may succeed later, for example after a failover. */
  get transient(): boolean {
    return [0, 429, 502, 503, 504].includes(this.status);
  }
}

export function asError(thrown: unknown): ApiError {
  return thrown instanceof ApiError
    ? thrown
    : new ApiError(0, thrown instanceof Error ? thrown.message : String(thrown));
}

/** Relative, so that the console works under any path prefix. */
export function api(path: string, params: Params = {}): string {
  return withQuery(`api/v1/${path}`, { account: route.params.account, ...params });
}

export async function request<T>(
  method: string,
  url: string,
  body?: object,
  signal?: AbortSignal,
  version?: string,
): Promise<T> {
  const timeout = AbortSignal.timeout(TIMEOUT_MS);
  const response = await send(method, url, body, signal ? AbortSignal.any([signal, timeout]) : timeout, version);
  return (response.status === 204 ? undefined : await response.json()) as T;
}

/** Returns a successful response with its body unread. It has no timeout. */
export async function send(
  method: string,
  url: string,
  body: object | undefined,
  signal: AbortSignal,
  version?: string,
) {
  const response = await fetch(url, {
    method,
    headers: {
      "X-Mainstem-Console": "1",
      ...(body && { "Content-Type": "application/json" }),
      ...(version && { "If-Match": `"${version}"` }),
    },
    body: body && JSON.stringify(body),
    signal,
  }).catch(() => {
    throw new ApiError(0, `The broker did not answer.${method === "GET" ? "" : " The request may have taken effect."}`);
  });
  if (response.ok) return response;
  if (response.status === 401) session.needsLogin = true;
  if (response.status === 403 && url !== SESSION_URL) session.refusals++;
  const problem: { error?: string } | null = await response.json().catch(() => null);
  throw new ApiError(response.status, problem?.error ?? `The request failed with HTTP status ${response.status}.`);
}

export const get = <T>(url: string, signal?: AbortSignal) => request<T>("GET", url, undefined, signal);
export const post = <T = undefined>(url: string, body?: object) => request<T>("POST", url, body);
/** With a `version`, fails with status 412 if the resource has another one. */
export const write = <T = undefined>(method: string, url: string, body?: object, version?: string) =>
  request<T>(method, url, body, undefined, version);
export const remove = (url: string) => request<undefined>("DELETE", url);
