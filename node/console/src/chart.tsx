// Draws the numbers in a query's result over its first column: lines over times or numbers, and
// bars over anything else. In rows of a time, a text and a number, each text is a line.

import { useMemo } from "preact/hooks";
import uPlot from "uplot";
import { compact } from "./format";
import { AXIS, Canvas, COLOURS } from "./plot";

export interface Rows {
  columns: { name: string; kind: string }[];
  rows: (string | null)[][];
}

type Series = Map<string, Map<number, number | null>>;

const HEIGHT = 260;
const BARS_MAX = 50;
const LABEL_CHARACTERS_MAX = 18;

export function Chart({ columns, rows }: Rows) {
  const chart = useMemo(() => chartOf({ columns, rows }), [rows]);
  if (!chart) return null;
  return (
    <section>
      <Canvas options={chart.options} data={chart.data} />
      {chart.note && <p class="dim">{chart.note}</p>}
    </section>
  );
}

function chartOf(result: Rows) {
  const [first] = result.columns;
  const isBars = first?.kind !== "time" && first?.kind !== "number";
  const rows = isBars ? result.rows.slice(0, BARS_MAX) : result.rows;
  const all = seriesOf({ ...result, rows }, isBars);
  const series = [...(all ?? [])].slice(0, isBars ? 1 : COLOURS.length);
  const xs = [...new Set(series.flatMap(([, points]) => [...points.keys()]))].sort((a, b) => a - b);
  if (!first || !all || xs.length < 2) return;

  const label = (index: number) => (index in rows ? (rows[index]?.[0] ?? "NULL") : "");
  const short = (index: number) => label(index).slice(0, LABEL_CHARACTERS_MAX);
  const bars = isBars && {
    paths: uPlot.paths.bars?.({ size: [0.7, 80] }),
    points: { show: false },
  };
  const options: Omit<uPlot.Options, "width"> = {
    height: HEIGHT,
    tzDate: (seconds) => uPlot.tzDate(new Date(seconds * 1000), "Etc/UTC"),
    scales: {
      x: { time: first.kind === "time", ...(isBars && { range: [-0.6, rows.length - 0.4] }) },
      y: { range: (_, least, most) => [Math.min(0, 1.1 * least), Math.max(0, 1.1 * most) || 1] },
    },
    axes: [
      {
        ...AXIS,
        ...(isBars && { incrs: [1, 2, 5, 10], space: 110, values: (_, at) => at.map(short) }),
      },
      { ...AXIS, size: 62, values: (_, values) => values.map(compact) },
    ],
    series: [
      {
        label: first.kind === "time" ? `${first.name} (UTC)` : first.name,
        ...(isBars && { value: (_, index) => label(index) }),
      },
      ...series.map(([label], index) => {
        const stroke = COLOURS[index];
        return { label, stroke, width: 2, spanGaps: true, ...(bars && { ...bars, fill: stroke }) };
      }),
    ],
  };
  const ys = series.map(([, points]) => xs.map((x) => points.get(x) ?? null));
  const notes = [
    series.length < all.size && `${series.length} of ${all.size} series`,
    rows.length < result.rows.length && `the first ${rows.length} rows`,
  ].filter(Boolean);
  const note = notes.length > 0 && `The chart has ${notes.join(", and ")}.`;
  return { options, data: [xs, ...ys] as uPlot.AlignedData, note };
}

/** Returns nothing if a series would have two values at one place. */
function seriesOf({ columns, rows }: Rows, isBars: boolean): Series | undefined {
  const indexes = (kind: string) =>
    columns.flatMap((column, index) => (index > 0 && column.kind === kind ? [index] : []));
  const [numbers, texts] = [indexes("number"), isBars ? [] : indexes("text")];
  const series: Series = new Map();
  for (const [position, row] of rows.entries()) {
    const x = isBars ? position : numberOf(row[0], columns[0]?.kind);
    if (x === null) continue;
    for (const index of numbers) {
      const words = texts.map((text) => row[text] ?? "NULL");
      if (numbers.length > 1 || !words.length) words.push(columns[index]?.name ?? "");
      const name = words.join(" ");
      const points = series.get(name) ?? new Map<number, number | null>();
      if (points.has(x)) return;
      series.set(name, points.set(x, numberOf(row[index])));
    }
  }
  return series;
}

/** A time becomes seconds since 1970; one without a zone counts as UTC. */
function numberOf(text?: string | null, kind?: string): number | null {
  if (text == null) return null;
  const [day, time = "00:00"] = text.split(" ");
  const zoned = /[+-]/.test(time) ? time.replace(/[+-]\d\d$/, "$&:00") : `${time}Z`;
  const number = kind === "time" ? Date.parse(`${day}T${zoned}`) / 1000 : Number(text);
  return Number.isFinite(number) ? number : null;
}
