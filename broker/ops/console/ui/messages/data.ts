import type { Data, Message } from "../api/data";
import { bytes } from "../lib/format";

export function messageId({ partition, position }: Message): string {
  return partition === null ? position : `${partition}:${position}`;
}

export function summary(data: Data | null): string {
  if (!data) return "(null)";
  return data.size ? (data.text?.slice(0, 300) ?? `(binary, ${bytes(data.size)})`) : "(empty)";
}

export function storedBytes({ base64, text }: Data): Uint8Array<ArrayBuffer> {
  return base64 === null
    ? new TextEncoder().encode(text ?? "")
    : Uint8Array.from(atob(base64), (char) => char.charCodeAt(0));
}

export function hexDump(data: Uint8Array): string {
  const hex = (value: number, digits = 2) => value.toString(16).padStart(digits, "0");
  const lines = [];
  for (let offset = 0; offset < data.length; offset += 8) {
    const row = [...data.subarray(offset, offset + 8)];
    const digits = row.map((byte) => hex(byte)).join(" ");
    lines.push(`${hex(offset, 6)}  ${digits.padEnd(23)}  ${String.fromCharCode(...row).replace(/[^ -~]/g, ".")}`);
  }
  return lines.join("\n");
}
