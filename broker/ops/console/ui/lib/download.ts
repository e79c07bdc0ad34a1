import { type Cell, type Column, parts } from "./cells";

export function download(name: string, content: BlobPart) {
  const href = URL.createObjectURL(new Blob([content], { type: "application/octet-stream" }));
  Object.assign(document.createElement("a"), { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}

function field(cell: Cell, numeric = false): string {
  const text = parts(cell)
    .map((part) => part.text)
    .join(" ");
  // The apostrophe keeps spreadsheets from running a name as a formula.
  return numeric ? text.replaceAll(",", "") : `"${text.replace(/^\s*[=+@-]/, "'$&").replaceAll('"', '""')}"`;
}

export function downloadCsv<T>(name: string, columns: Column<T>[], rows: T[]) {
  const exported = columns.filter((column) => column.cell);
  const header = exported.map((column) => field(column.label));
  const lines = rows.map((row) => exported.map((column) => field(column.cell?.(row), column.numeric)));
  download(`${name}.csv`, [header, ...lines].map((line) => `${line.join(",")}\r\n`).join(""));
}
