import type { Arguments } from "../api/objects";
import { time } from "./format";
import { preferences } from "./preferences.svelte";

/** The values of a submitted form. Empty fields are undefined, so that requests omit them. */
export class Form {
  readonly data: FormData;

  /** `version` is that of the edited resource when the form was filled in. */
  constructor(
    event: SubmitEvent,
    readonly version?: string,
  ) {
    event.preventDefault();
    this.data = new FormData(event.target as HTMLFormElement);
  }

  text(name: string): string | undefined {
    return String(this.data.get(name) ?? "") || undefined;
  }

  number(name: string): number | undefined {
    const text = this.text(name);
    return text === undefined ? undefined : safeInteger(text);
  }

  lines(name: string): string[] {
    return (this.text(name) ?? "").split("\n").flatMap((line) => line.trim() || []);
  }

  /** Converts from the chosen time zone to RFC 3339. */
  time(name: string): string | undefined {
    const text = this.text(name);
    return text && new Date(preferences.utc ? `${text}Z` : text).toISOString();
  }

  /** The rows of a `Pairs` field. */
  pairs(name: string): [string, string][] {
    const values = this.data.getAll(`${name}.value`);
    return this.data.getAll(`${name}.name`).map((key, index) => [String(key), String(values[index])]);
  }

  /** AMQP arguments: integers and booleans get their type unless they are quoted. */
  arguments(name: string): Arguments {
    return Object.fromEntries(this.pairs(name).map(([key, value]) => [key, typed(settingValue(key, value))]));
  }
}

// Sizes and durations have the grammar of `proto/text/src/units.rs`.
const NANOSECONDS = { ns: 1, us: 1e3, µs: 1e3, ms: 1e6, s: 1e9, m: 60e9, h: 3600e9, d: 86_400e9 };
const NUMBER = String.raw`(\d+(?:\.\d*)?|\.\d+)`;
const DURATION_TERM = `${NUMBER} *(ns|us|µs|ms|s|m|h|d) *`;
export const DURATION = `(?:${DURATION_TERM})+`;

/** Multiplies a decimal number exactly, and drops the product's fraction. */
function scaled(number: string, factor: bigint): bigint {
  const [whole, fraction = ""] = number.split(".");
  return (BigInt(whole + fraction) * factor) / 10n ** BigInt(fraction.length);
}

/** Converts a duration such as `7d` or `1h30m` to a number of `unit`. Any other text is unchanged. */
export function inUnit(text: string, unit: "s" | "ms"): string {
  if (!new RegExp(`^ *${DURATION}$`).test(text)) return text;
  let total = 0n;
  for (const [, number = "", from] of text.matchAll(new RegExp(DURATION_TERM, "g")))
    total += scaled(number, BigInt(NANOSECONDS[from as keyof typeof NANOSECONDS]));
  const divisor = BigInt(NANOSECONDS[unit]);
  return String(total % divisor ? Number(total) / Number(divisor) : total / divisor);
}

/** Converts a size such as `1GB` or `1.5TiB` to bytes. Any other text is unchanged. */
function inBytes(text: string): string {
  const [, number, unit = ""] = new RegExp(`^${NUMBER} *(b|[kmgtpe](?:b|ib?))$`).exec(text.trim().toLowerCase()) ?? [];
  if (!number) return text;
  const base = unit.includes("i") ? 1024n : 1000n;
  return String(scaled(number, base ** BigInt("bkmgtpe".indexOf(unit.charAt(0)))));
}

/** The value of a topic's setting or a queue's argument. Those in milliseconds or bytes can be typed with a unit. */
export function settingValue(name: string, text: string): string {
  if (/\.bytes$|^(x-)?(max-length|stream-max-segment-size)-bytes$/.test(name)) return inBytes(text);
  return /\.ms$|^(x-)?(message-ttl|expires)$/.test(name) ? inUnit(text, "ms") : text;
}

/** An argument as `Form.arguments` reads it. */
export function argumentText(value: unknown): string {
  return typeof value === "string" && !/^(true|false|-?\d+|".*")$/.test(value) ? value : JSON.stringify(value);
}

/** The value of a `datetime-local` input, in the chosen time zone. */
export const inputTime = (value?: string | number) => (value ? time(value).replace(" ", "T") : undefined);

function typed(text: string): string | number | boolean {
  if (text === "true" || text === "false") return text === "true";
  return /^-?(0|[1-9]\d*)$/.test(text) ? safeInteger(text) : text.replace(/^"(.*)"$/, "$1");
}

function safeInteger(text: string): number {
  if (!Number.isSafeInteger(Number(text)))
    throw new Error(`${text} is not a whole number, or too large for this field.`);
  return Number(text);
}
