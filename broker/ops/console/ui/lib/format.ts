import type { U64 } from "../api/objects";
import { preferences } from "./preferences.svelte";

export type Count = number | U64 | null | undefined;

export const ABSENT = "–";

const exact = new Intl.NumberFormat("en");
const brief = new Intl.NumberFormat("en", { notation: "compact", maximumFractionDigits: 1 });

export const compact = (value: number) => brief.format(value);
export const count = (value: Count) => (value === null || value === undefined ? ABSENT : exact.format(BigInt(value)));
export const plural = (value: number, noun: string) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;
export const perSecond = (value?: number | null) => (typeof value === "number" ? `${compact(value)}/s` : ABSENT);
export const sum = (values: (number | null | undefined)[]) =>
  values.reduce<number>((total, value) => total + (value ?? 0), 0);

export function bytes(value?: number | null): string {
  if (value === null || value === undefined) return ABSENT;
  const power = Math.floor(Math.log2(Math.max(value, 1)) / 10);
  return power ? `${(value / 1024 ** power).toFixed(1)} ${"KMGTPE"[power - 1]}iB` : `${Math.round(value)} B`;
}

/** Sorted numbers, such as "0–3, 7". */
export function ranges(numbers: number[]): string {
  const starts = numbers.filter((value, index) => numbers[index - 1] !== value - 1);
  const ends = numbers.filter((value, index) => numbers[index + 1] !== value + 1);
  return starts.map((start, index) => (start === ends[index] ? start : `${start}–${ends[index]}`)).join(", ");
}

/** The two largest units, such as "3 d 4 h". */
export function duration(seconds: number): string {
  if (seconds < 60) return `${seconds} s`;
  const units = { d: seconds / 86400, h: (seconds / 3600) % 24, min: (seconds / 60) % 60, s: seconds % 60 };
  const parts = Object.entries(units).filter(([, value]) => value >= 1);
  return parts
    .slice(0, 2)
    .map(([unit, value]) => `${Math.floor(value)} ${unit}`)
    .join(" ");
}

/** With milliseconds, in the chosen time zone. */
export function time(value?: string | number | null): string {
  const date = new Date(value ?? NaN);
  if (isNaN(date.getTime())) return String(value ?? ABSENT);
  const offsetMs = preferences.utc ? 0 : date.getTimezoneOffset() * 60_000;
  return new Date(date.getTime() - offsetMs).toISOString().replace("T", " ").slice(0, -1);
}

/** A node without a name goes by its server ID of 56 characters. */
export const nodeName = (name: string) => (/^N[A-Z2-7]{55}$/.test(name) ? `${name.slice(0, 6)}…` : name);

/** The broker's messages start in lower case. A leading identifier keeps its spelling. */
export const capitalize = (text: string) => text.replace(/^[a-z](?=[a-z]*( |$))/, (letter) => letter.toUpperCase());

export const zone = () => (preferences.utc ? "UTC" : "local");
