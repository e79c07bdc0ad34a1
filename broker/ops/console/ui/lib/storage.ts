type Area = "localStorage" | "sessionStorage";

export function restore<T>(area: Area, key: string): T | undefined {
  try {
    return JSON.parse(window[area].getItem(`mainstem.${key}`) ?? "") as T;
  } catch {
    return undefined;
  }
}

export function save(area: Area, key: string, value: unknown) {
  try {
    window[area].setItem(`mainstem.${key}`, JSON.stringify(value));
  } catch {
    // Storage is disabled or full: the value lasts until the page is reloaded.
  }
}
