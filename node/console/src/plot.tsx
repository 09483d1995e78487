// A line plot over the last minutes, drawn by uPlot.

import { useLayoutEffect, useRef } from "preact/hooks";
import uPlot from "uplot";

const HEIGHT = 150;
const SECONDS_MIN = 30;
/** These colours can be read on light and on dark. */
export const COLOURS = ["#d2691e", "#3d8bd9", "#2e9e6b", "#b55fc4", "#b8960f", "#d9506a"];
export const AXIS = {
  stroke: "#858b96",
  grid: { stroke: "#858b9628", width: 1 },
  ticks: { show: false },
};

interface PlotProps {
  title: string;
  /** Seconds since 1970. */
  times: number[];
  series: Record<string, (number | null)[]>;
  format: (value?: number | null) => string;
}

export interface CanvasProps {
  /** Only the first options count. */
  options: Omit<uPlot.Options, "width">;
  data: uPlot.AlignedData;
}

export function Plot({ title, times, series, format }: PlotProps) {
  const clock = (time: number) => new Date(time * 1000).toLocaleTimeString("en-GB");
  const options: CanvasProps["options"] = {
    height: HEIGHT,
    legend: { show: false },
    cursor: { show: false },
    scales: {
      x: { range: timeRange },
      y: { range: (_, __, most) => [0, 1.1 * most || 1] },
    },
    axes: [
      { ...AXIS, size: 26, space: 90, values: (_, times) => times.map(clock) },
      { ...AXIS, size: 62, values: (_, values) => values.map((value) => format(value)) },
    ],
    series: [
      {},
      ...Object.keys(series).map((_, index) => ({
        stroke: COLOURS[index],
        width: 2,
        points: { show: true, size: 3, fill: COLOURS[index] },
      })),
    ],
  };
  return (
    <section>
      <h2>{title}</h2>
      <div class="row">
        {Object.entries(series).map(([name, values], index) => (
          <span>
            <span style={{ color: COLOURS[index] }}>●</span> {name} <b>{format(values.at(-1))}</b>
          </span>
        ))}
      </div>
      <Canvas options={options} data={[times, ...Object.values(series)]} />
    </section>
  );
}

function timeRange(_: uPlot, first: number | null, last: number | null): uPlot.Range.MinMax {
  // Without data, uPlot may pass 0.
  const end = last || Date.now() / 1000;
  return [Math.min(first || end, end - SECONDS_MIN), end];
}

/** A uPlot that is as wide as its parent. */
export function Canvas({ options, data }: CanvasProps) {
  const box = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>(null);
  useLayoutEffect(() => {
    const size = () => ({ width: box.current?.clientWidth ?? 0, height: options.height });
    const made = (plot.current = new uPlot({ ...options, ...size() }, [], box.current!));
    const resizes = new ResizeObserver(() => made.setSize(size()));
    resizes.observe(box.current!);
    return () => {
      resizes.disconnect();
      made.destroy();
    };
  }, []);
  useLayoutEffect(() => plot.current?.setData(data), [data]);
  return <div ref={box} />;
}
