// The graph of an event's causes and effects, laid out as trees by d3-hierarchy.

import type { EventJson } from "client/events";
import { stratify, tree } from "d3-hierarchy";
import { useLayoutEffect, useRef } from "preact/hooks";
import type { Params } from "../address";
import { useGet } from "../api";
import { Loaded } from "../table";
import { eventHref } from "./events";

type Traced = EventJson & { cause?: number };

const BOX = { width: 330, height: 56 };
const GAP = 26;

export function Trace({ params: { id = "" } }: { params: Params }) {
  const trace = useGet<{ events: Traced[]; truncated: boolean }>("/v1/trace", { id });
  return (
    <>
      <h1>Trace of {id}</h1>
      <Loaded of={trace}>
        {({ events, truncated }) => (
          <>
            <p class={truncated ? "notice warning" : "dim"}>
              {truncated && "Only the first "}
              {events.length} events, each below its cause.
            </p>
            <Graph events={events} id={id} />
          </>
        )}
      </Loaded>
    </>
  );
}

function Graph({ events, id }: { events: Traced[]; id: string }) {
  const box = useRef<HTMLElement>(null);
  useLayoutEffect(() => {
    box.current
      ?.querySelector("[aria-current=true]")
      ?.scrollIntoView({ block: "center", inline: "center" });
  }, []);
  // The index -1 is a hidden root above the events without a cause.
  const parent = (index: number) => (index < 0 ? null : String(events[index]?.cause ?? -1));
  const root = stratify<number>().id(String).parentId(parent)([-1, ...events.keys()]);
  const layout = tree<number>()
    .nodeSize([BOX.width + GAP, BOX.height + GAP])
    .separation(() => 1);
  const nodes = layout(root)
    .descendants()
    .slice(1)
    .sort((one, other) => one.data - other.data);
  const left = Math.min(...nodes.map((node) => node.x)) - BOX.width / 2;
  const width = Math.max(...nodes.map((node) => node.x)) + BOX.width / 2 - left;
  const height = Math.max(...nodes.map((node) => node.y)) - GAP;
  return (
    <section class="graph" ref={box}>
      <svg width={width} height={height} viewBox={`${left} ${BOX.height + GAP} ${width} ${height}`}>
        {nodes.map(({ x, y, data, depth, parent }) => {
          const event = events[data]!;
          return (
            <>
              {depth > 1 && (
                <path d={`M${parent?.x} ${y - GAP - 2}v${GAP / 2}H${x}V${y}m-4 -5l4 5l4 -5`} />
              )}
              <foreignObject x={x - BOX.width / 2} y={y} {...BOX}>
                <a href={eventHref(event)} aria-current={event.id === id}>
                  <b>{event.type ?? event.id}</b>
                  <small class="dim">
                    {[event.topic, event.key, event.time].filter(Boolean).join(" · ")}
                  </small>
                </a>
              </foreignObject>
            </>
          );
        })}
      </svg>
    </section>
  );
}
