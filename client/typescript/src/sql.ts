// SQL through a node, which returns each value as text.

import { errorOf } from "./errors.js";
import { parseJson, stringifyJson } from "./json.js";
import type { Transport } from "./transport.js";

interface Answer {
  columns: { name: string; kind: string }[];
  rows: (string | null)[][];
  more: boolean;
}

const ROWS_MAX = 10_000;
/** A node ends a statement after this time. */
const STATEMENT_MS = 310_000;

export async function sql<Row>(
  transport: Transport,
  statement: string,
  parameters: unknown[],
): Promise<Row[]> {
  if (parameters.includes(undefined)) throw new TypeError("a parameter is undefined; use null");
  const request = { sql: statement, limit: ROWS_MAX, ...(parameters.length && { parameters }) };
  const call = { body: stringifyJson(request), workMs: STATEMENT_MS };
  const { columns, rows, more } = await transport.call<Answer>("POST", "/v1/sql", call);
  if (more) throw refusal("the result is too large; add LIMIT, or use a PostgreSQL driver");
  if (new Set(columns.map(({ name }) => name)).size < columns.length) {
    throw refusal("two columns have the same name; rename one with AS");
  }
  return rows.map((row) => {
    const pairs = columns.map(({ name, kind }, at) => [name, valueOf(kind, row[at] ?? null)]);
    return Object.fromEntries(pairs) as Row;
  });
}

/** A date, or a time without a zone, is no instant, and stays text. */
function valueOf(kind: string, text: string | null): unknown {
  if (text === null) return null;
  if (kind === "number") return /^-?\d+$/.test(text) ? parseJson(text) : Number(text);
  if (kind === "boolean") return text === "t";
  if (kind === "json") return parseJson(text);
  const instant = kind === "time" && /^(\S+) ([\d:.]+[+-]\d\d)(:\d\d)?$/.exec(text);
  return instant ? new Date(`${instant[1]}T${instant[2]}${instant[3] ?? ":00"}`) : text;
}

function refusal(detail: string): Error {
  return errorOf({ code: "INVALID_ARGUMENT", detail, outcome: "definite", retriable: false });
}
