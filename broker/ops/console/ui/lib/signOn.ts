// Single sign-on. A session lasts as long as the provider's token, so the page signs on again when it expires.
import { api, post } from "../api/client";
import type { Session } from "../api/cluster";
import { restore, save } from "./storage";

/** A session that ends this close to its expiry has expired. Earlier, someone ended it on purpose. */
const EXPIRY_SLACK_MS = 2000;
/** A tab signs on by itself at most once in this time. */
const MIN_RENEWAL_INTERVAL_MS = 30_000;

/** Tabs share the session's cookie, so they also share what they know about it. */
const SESSION_KEY = `signOn.${location.pathname}`;

const REFUSALS = new Map([
  ["state", "This sign-on has expired, was already used, or began in another browser. Try again."],
  ["denied", "The identity provider refused the sign-on."],
  ["token", "The identity provider is unreachable or sent no valid token. The broker's log has the reason."],
  ["grant", "Your identity has no role on this broker, or its access was revoked. The broker's log has the reason."],
  ["role", "None of your roles has an admin role, which the console requires."],
]);

/** Why the sign-on that led to this page failed. */
export const refusal = REFUSALS.get(new URLSearchParams(location.search).get("sso") ?? "");

/** After a sign-on, returns to the page where it began. */
export function returnFromSignOn() {
  const hash = restore<string | null>("sessionStorage", "signOn.hash");
  save("sessionStorage", "signOn.hash", null);
  if (refusal) history.replaceState(null, "", location.pathname);
  if (hash?.startsWith("#/") && !location.hash.startsWith("#/")) location.replace(hash);
}

export async function signOn(issuer: string) {
  const { url } = await post<{ url: string }>(api("sso/start", { account: undefined }), {
    issuer,
    redirect_uri: new URL("api/v1/sso/callback", location.href).href,
  });
  save("sessionStorage", "signOn.hash", location.hash);
  location.assign(url);
}

/** Records when the current session expires, or that there is none to renew. */
export function rememberSession(session?: Session) {
  const { issuer, logged_in, expires_in_ms } = session ?? {};
  const expiresAt = Date.now() + (expires_in_ms ?? 0) - EXPIRY_SLACK_MS;
  save("localStorage", SESSION_KEY, issuer && logged_in ? { issuer, expiresAt } : null);
}

/** The issuer to sign on with unasked. A tab tries once for each expired session, so a refusal cannot cause a loop. */
export function takeRenewal(): string | undefined {
  const ended = restore<{ issuer: string; expiresAt: number } | null>("localStorage", SESSION_KEY);
  const triedAt = restore<number>("sessionStorage", "signOn.triedAt") ?? 0;
  const now = Date.now();
  if (!ended || refusal || now < ended.expiresAt) {
    rememberSession();
    return undefined;
  }
  if (triedAt >= ended.expiresAt || now - triedAt < MIN_RENEWAL_INTERVAL_MS) return undefined;
  save("sessionStorage", "signOn.triedAt", now);
  // Without storage, nothing would limit the attempts.
  return restore("sessionStorage", "signOn.triedAt") === now ? ended.issuer : undefined;
}
