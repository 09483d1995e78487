// Tables, their pages, and the states of data that is being loaded.

import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import type { Loading } from "./api";
import { count } from "./format";
import { wrapped } from "./links";

export const PAGE_ROWS = 50;

/** By heading. A heading that ends with `#` is of numbers; one with `*` takes the free width. */
export type Columns<T> = Record<string, Cell<T>> | [string, Cell<T>][];
export type Cell<T> = (row: T) => ComponentChildren;

export function Table<T>(props: {
  rows: T[];
  columns: Columns<T>;
  empty?: string;
  rowKey?: (row: T) => string;
  /** The columns by which the user can sort, ascending by these values. */
  sortKeys?: Record<string, (row: T) => number | string>;
  pageRows?: number;
}) {
  const { rowKey, sortKeys, pageRows = PAGE_ROWS } = props;
  const [chosen, choose] = useState(0);
  const [sortedBy, sortBy] = useState("");
  const key = sortKeys?.[sortedBy];
  const rows = key
    ? props.rows.toSorted((a, b) => +(key(a) > key(b)) - +(key(a) < key(b)))
    : props.rows;
  const first = chosen < rows.length ? chosen : 0;
  const columns = Array.isArray(props.columns) ? props.columns : Object.entries(props.columns);
  const kind = (heading: string) => ({ "#": "right", "*": "fill" })[heading.slice(-1)];
  const content = (cell: ComponentChildren) => (typeof cell === "string" ? wrapped(cell) : cell);
  if (!rows.length) return <p class="dim">{props.empty ?? "None."}</p>;
  return (
    <>
      <table>
        <thead>
          <tr>
            {columns.map(([heading]) => {
              const name = heading.replace(/[#*]$/, "");
              return (
                <th class={kind(heading)}>
                  {sortKeys?.[heading] ? (
                    <button aria-pressed={heading === sortedBy} onClick={() => sortBy(heading)}>
                      {name}
                    </button>
                  ) : (
                    name
                  )}
                </th>
              );
            })}
          </tr>
        </thead>
        <tbody>
          {rows.slice(first, first + pageRows).map((row) => (
            <tr key={rowKey?.(row)}>
              {columns.map(([heading, cell]) => (
                <td class={kind(heading)}>{content(cell(row) ?? "–")}</td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
      <Pager first={first} total={rows.length} size={pageRows} choose={choose} />
    </>
  );
}

export function Pager(props: {
  first: number;
  total: number;
  size?: number;
  choose: (first: number) => void;
}) {
  const { first, total, size = PAGE_ROWS, choose } = props;
  if (total <= size) return null;
  return (
    <div class="row pager">
      <span class="dim">
        {count(first + 1)} to {count(Math.min(first + size, total))} of {count(total)}
      </span>
      <button disabled={first === 0} onClick={() => choose(Math.max(0, first - size))}>
        Previous
      </button>
      <button disabled={first + size >= total} onClick={() => choose(first + size)}>
        Next
      </button>
    </div>
  );
}

export function Loaded<T>({
  of,
  children,
}: {
  of: Loading<T>;
  children: (data: T) => ComponentChildren;
}) {
  const { warnings = [] } = (of.data ?? {}) as { warnings?: string[] };
  return (
    <>
      <Failure error={of.error} />
      {of.error && of.data && <p class="warning">What follows may be out of date.</p>}
      {warnings.map((warning) => (
        <p class="notice warning">{warning}</p>
      ))}
      {of.data ? children(of.data) : !of.error && <p class="dim">Loading…</p>}
    </>
  );
}

export function Failure({ error }: { error?: Error }) {
  return error ? (
    <p class="notice critical" role="alert">
      {error.message}
      {error.message.startsWith("UNREACHABLE") && ". The other nodes serve this console too."}
    </p>
  ) : null;
}
