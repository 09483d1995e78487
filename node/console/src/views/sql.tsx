// An editor for SQL, and the result as a table and a chart.

import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { href, type Params } from "../address";
import { send, useGet } from "../api";
import { Chart, type Rows } from "../chart";
import { count, duration } from "../format";
import { type Cell, Failure, Table } from "../table";

interface Answer extends Rows {
  more: boolean;
  command?: string;
  warnings: string[];
}

interface State {
  /** The statements that the rest is about. */
  sql?: string;
  running?: AbortController;
  answer?: Answer & { ms: number; endedAt: number };
  error?: Error;
}

const ROWS_MAX = 10_000;
/** The node ends a call before this. */
const WAIT_MS = 320_000;

/** A shared address only fills the editor, because its statement may drop a view. */
export function Sql({ params }: { params: Params }) {
  const editor = useRef<HTMLTextAreaElement>(null);
  const [{ running, answer, error }, setState] = useState<State>({});
  useLayoutEffect(() => {
    editor.current!.value = params.sql ?? sessionStorage.getItem("sql") ?? "";
    setState((state) => (state.sql === params.sql ? state : {}));
  }, [params.sql]);
  useEffect(() => () => running?.abort(), [running]);

  const run = async () => {
    const [sql, own, began] = [editor.current!.value, new AbortController(), performance.now()];
    location.assign(href("sql", { sql }));
    setState({ sql, running: own });
    const body = JSON.stringify({ sql, limit: ROWS_MAX });
    const call = { body, signal: own.signal, waitMs: WAIT_MS, parseJson: JSON.parse };
    const next: State = await send<Answer>("POST", "/v1/sql", call).then(
      (answer) => ({ answer: { ...answer, ms: performance.now() - began, endedAt: Date.now() } }),
      (error: Error) => ({ error }),
    );
    if (!own.signal.aborted) setState({ sql, ...next });
  };
  return (
    <>
      <h1>SQL</h1>
      <section>
        <form
          onSubmit={(event) => {
            event.preventDefault();
            void run();
          }}
        >
          <label class="whole">
            <span>Statements, in PostgreSQL’s dialect; Ctrl+Enter runs them</span>
            <textarea
              ref={editor}
              rows={5}
              required
              spellcheck={false}
              onInput={(event) => sessionStorage.setItem("sql", event.currentTarget.value)}
              onKeyDown={(event) => {
                if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) {
                  event.currentTarget.form?.requestSubmit();
                }
              }}
            />
          </label>
          <button>Run{running && "…"}</button>
          {running && (
            <button type="button" onClick={() => setState({ error: new Error("Cancelled.") })}>
              Cancel
            </button>
          )}
          <Failure error={error} />
        </form>
        <Examples />
      </section>
      {answer && <Result key={answer.endedAt} answer={answer} ms={answer.ms} />}
    </>
  );
}

function Examples() {
  const { data } = useGet<{ topics: { name: string }[] }>("/v1/topics");
  const topic = data?.topics.find(({ name }) => !name.startsWith("_"))?.name;
  const examples = {
    "Tables and their columns":
      "SELECT table_name, column_name, data_type FROM information_schema.columns\n" +
      "ORDER BY table_name, ordinal_position",
    ...(topic && {
      [`Events of ${topic} by hour and type`]:
        "SELECT time_bucket('1 hour', timestamp) AS time, type, count(*)\n" +
        `FROM "${topic}" GROUP BY 1, 2 ORDER BY 1, 2`,
    }),
  };
  return (
    <p class="row">
      <span class="dim">Examples:</span>
      {Object.entries(examples).map(([name, sql]) => (
        <a href={href("sql", { sql })}>{name}</a>
      ))}
    </p>
  );
}

function Result({ answer, ms }: { answer: Answer; ms: number }) {
  const { rows, more, command, warnings } = answer;
  const size = `${count(rows.length)} ${rows.length === 1 ? "row" : "rows"}`;
  return (
    <>
      <Chart {...answer} />
      <section tabIndex={0} aria-label="Result">
        <p class="dim" role="status">
          {answer.columns.length ? size : (command ?? "No statement")} in {duration(ms)}
        </p>
        {more && (
          <p class="notice warning">
            The result was cut here, and any statement after this one may not have run. psql and
            quipu sql have no such limit.
          </p>
        )}
        {warnings.map((warning) => (
          <p class="notice warning">{warning}</p>
        ))}
        {rows.length > 0 && <Table rows={rows} columns={columnsOf(answer)} />}
      </section>
    </>
  );
}

/** Names can repeat, or be numbers, which an object would sort. */
function columnsOf({ columns }: Rows) {
  return columns.map(({ name, kind }, index): [string, Cell<Rows["rows"][number]>] => [
    `${name}${kind === "number" ? "#" : " "}`,
    (row) => {
      const value = row[index];
      if (value == null) return <span class="dim">NULL</span>;
      return kind === "number" || kind === "time" ? (
        value
      ) : (
        <div class="value" tabIndex={value.length > 200 ? 0 : undefined}>
          {value}
        </div>
      );
    },
  ]);
}
