// Copies text to the clipboard, and saves events as a file.

import type { EventJson } from "client/events";
import { stringifyJson } from "client/json";

const CSV_COLUMNS = ["topic", "partition", "offset", "time", "key", "type", "id", "data"] as const;

export async function copy(text: string) {
  if (isSecureContext) return navigator.clipboard.writeText(text);
  // A page without TLS has no `navigator.clipboard`.
  const fill = (event: ClipboardEvent) => {
    event.clipboardData?.setData("text/plain", text);
    event.preventDefault();
  };
  document.addEventListener("copy", fill, { once: true });
  if (!document.execCommand("copy")) throw new Error("The browser does not allow copying.");
}

export function saveEvents(name: string, format: "csv" | "jsonl", events: EventJson[]) {
  // The byte order mark makes a spreadsheet read UTF-8.
  const lines =
    format === "csv"
      ? [`\ufeff${CSV_COLUMNS.join()}\r\n`, ...events.map((event) => `${csvRow(event)}\r\n`)]
      : events.map((event) => `${stringifyJson(event)}\n`);
  const href = URL.createObjectURL(new Blob(lines));
  Object.assign(document.createElement("a"), { href, download: `${name}.${format}` }).click();
  URL.revokeObjectURL(href);
}

function csvRow(event: EventJson): string {
  const bytes = { key: event.key_base64, data: event.data_base64 } as Record<string, unknown>;
  const cells = CSV_COLUMNS.map((column) => {
    const value = event[column] ?? bytes[column] ?? "";
    const text = typeof value === "string" ? value : stringifyJson(value);
    // A spreadsheet would run such text as a formula.
    const isFormula = typeof value === "string" && /^\s*[=+\-@]|^[\t\r]/.test(text);
    return `"${isFormula ? "'" : ""}${text.replaceAll('"', '""')}"`;
  });
  return cells.join();
}
