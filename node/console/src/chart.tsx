// Draws the numbers in a query's result over its first column: lines over times or numbers, and
// bars over anything else. In rows of a time, a text and a number, each text is a line.

import { useMemo } from "preact/hooks";
import uPlot from "uplot";
import { compact, sum } from "./format";
import { AXIS, Canvas, type CanvasProps, COLOURS } from "./plot";

export interface Rows {
  columns: { name: string; kind: string }[];
  rows: (string | null)[][];
}

type Series = Map<string, Map<number, number | null>>;

const HEIGHT = 260;
const BARS_MAX = 50;
const LABEL_CHARACTERS_MAX = 24;
const CHARACTER_WIDTH = 7;
/** uPlot has no ticks beyond this. */
const NUMBER_MAX = 1e30;

const TIME_AXIS: uPlot.Axis = {
  space: 90,
  values: (_, times, __, ___, step) =>
    times.map((seconds) => {
      const [day = "", time = ""] = new Date(seconds * 1000).toISOString().split("T");
      return step >= 86_400 ? day : `${time.slice(0, step >= 60 ? 5 : step >= 1 ? 8 : 12)}\n${day}`;
    }),
};

export function Chart({ columns, rows }: Rows) {
  const { canvas, note } = useMemo(() => chartOf({ columns, rows }), [rows]);
  if (!canvas && !note) return null;
  return (
    <section>
      {canvas && <Canvas {...canvas} />}
      {note && <p class="dim">{note}</p>}
    </section>
  );
}

function chartOf({ columns, rows: allRows }: Rows): { canvas?: CanvasProps; note?: string } {
  const [first] = columns;
  const isBars = first?.kind !== "time" && first?.kind !== "number";
  const rows = isBars ? allRows.slice(0, BARS_MAX) : allRows;
  if (!first || rows.length < 2) return {};
  const all = seriesOf({ columns, rows }, isBars);
  if (!all) return { note: `No chart: a value of ${first.name} repeats. Group by it.` };
  const series = isBars ? [...all].slice(0, 1) : largest(all);
  const xs = [...new Set(series.flatMap(([, points]) => [...points.keys()]))].sort((a, b) => a - b);
  const [least = 0, most = 0] = [xs[0], xs.at(-1)];
  if (xs.length < 2) return {};
  // uPlot never ends its search for ticks that a double can't tell apart.
  if (most - least < 1e-12 * Math.max(Math.abs(least), Math.abs(most))) {
    return { note: `No chart: the values of ${first.name} are too close for their size.` };
  }

  const label = (index: number) =>
    rows[index]
      ?.flatMap((value, at) => (at === 0 || columns[at]?.kind === "text" ? (value ?? "NULL") : []))
      .join(" ") ?? "";
  const bars = { paths: uPlot.paths.bars?.({ size: [0.7, 80] }), points: { show: false } };
  const options: CanvasProps["options"] = {
    height: HEIGHT,
    tzDate: (seconds) => uPlot.tzDate(new Date(seconds * 1000), "Etc/UTC"),
    scales: {
      x: { time: first.kind === "time", ...(isBars && { range: [-0.6, rows.length - 0.4] }) },
      y: { range: (_, least, most) => [Math.min(0, 1.1 * least), Math.max(0, 1.1 * most) || 1] },
    },
    axes: [
      { ...AXIS, ...(isBars ? barAxis(xs, label) : first.kind === "time" && TIME_AXIS) },
      { ...AXIS, size: 62, values: (_, values) => values.map(tick) },
    ],
    series: [
      {
        label: first.kind === "time" ? `${first.name} (UTC)` : first.name,
        ...(first.kind === "time" && { value: "{YYYY}-{MM}-{DD} {HH}:{mm}:{ss}" }),
        ...(isBars && { value: (_, index) => label(index) }),
      },
      ...series.map(([label], index) => {
        const stroke = COLOURS[index];
        return { label, stroke, width: 2, ...(isBars && { ...bars, fill: stroke }) };
      }),
    ],
  };
  // A line breaks at `null`, and passes over `undefined`, where only other series have rows.
  const ys = series.map(([, points]) => xs.map((x) => points.get(x)));
  const cuts = [
    series.length < all.size &&
      `the ${isBars ? "first" : "largest"} ${series.length} of ${all.size} series`,
    rows.length < allRows.length && `the first ${rows.length} rows`,
  ].filter(Boolean);
  const note = cuts.length ? `The chart has ${cuts.join(", and ")}.` : undefined;
  return { canvas: { options, data: [xs, ...ys] }, note };
}

function barAxis(xs: number[], label: (index: number) => string): uPlot.Axis {
  const short = (index: number) => label(index).slice(0, LABEL_CHARACTERS_MAX);
  const space = 16 + CHARACTER_WIDTH * Math.max(...xs.map((x) => short(x).length));
  return { incrs: [1, 2, 5, 10, 25], space, values: (_, indexes) => indexes.map(short) };
}

function tick(value: number): string {
  const size = Math.abs(value);
  return size && (size < 0.001 || size >= 1e15) ? value.toExponential(1) : compact(value);
}

/** As many series as there are colours, by their names. */
function largest(all: Series) {
  const sized = [...all].map((series) => ({
    series,
    size: sum([...series[1].values()].map((value) => Math.abs(value ?? 0))),
  }));
  const chosen = sized.sort((a, b) => b.size - a.size).slice(0, COLOURS.length);
  return chosen.map(({ series }) => series).sort(([a], [b]) => a.localeCompare(b));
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
  return Math.abs(number) < NUMBER_MAX ? number : null;
}
