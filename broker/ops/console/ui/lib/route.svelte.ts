import { type Params, parseHash, withQuery } from "./query";

/** The location `#/page?params`. Each visit mounts its page afresh. */
export const route = $state({ ...parseHash(location.hash), visit: 0 });

addEventListener("hashchange", () => Object.assign(route, parseHash(location.hash), { visit: route.visit + 1 }));

export function href(page: string, params: Params = {}): string {
  return withQuery(`#/${page}`, { account: route.params.account, ...params });
}

export function navigate(page: string, params: Params = {}) {
  location.hash = href(page, params);
}

/** Records view state in the URL without starting a new visit. */
export function setParams(params: typeof route.params) {
  Object.assign(route.params, params);
  history.replaceState(null, "", href(route.page, route.params));
}
