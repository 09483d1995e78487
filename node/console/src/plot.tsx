// A line plot over the last minutes, drawn by uPlot.

import { useLayoutEffect, useRef } from "preact/hooks";
import uPlot from "uplot";

const HEIGHT = 150;
const SECONDS_MIN = 30;
/** These colours can be read on light and on dark. */
const COLOURS = ["#d2691e", "#3d8bd9"];
const AXIS = { stroke: "#858b96", grid: { stroke: "#858b9628", width: 1 }, ticks: { show: false } };

interface PlotProps {
  title: string;
  /** Seconds since 1970. */
  times: number[];
  series: Record<string, (number | null)[]>;
  format: (value?: number | null) => string;
}

export function Plot({ title, times, series, format }: PlotProps) {
  const box = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>(null);
  useLayoutEffect(() => {
    const size = () => ({ width: box.current?.clientWidth ?? 0, height: HEIGHT });
    const clock = (time: number) => new Date(time * 1000).toLocaleTimeString("en-GB");
    const options: uPlot.Options = {
      ...size(),
      legend: { show: false },
      cursor: { show: false },
      scales: {
        x: { range: (_, first, last) => [Math.min(first, last - SECONDS_MIN), last] },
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
    const made = (plot.current = new uPlot(options, [], box.current!));
    const resizes = new ResizeObserver(() => made.setSize(size()));
    resizes.observe(box.current!);
    return () => {
      resizes.disconnect();
      made.destroy();
    };
  }, []);
  useLayoutEffect(() => plot.current?.setData([times, ...Object.values(series)]));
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
      <div ref={box} />
    </section>
  );
}
