// CPU and memory charts. skiff stores no history, so they begin when the page is opened.

import type { JSX } from "preact";
import { useEffect, useRef } from "preact/hooks";
import uPlot from "uplot";
import { useFold } from "../api";
import { bytes, cores } from "../format";
import type { Address, Amounts } from "../types";
import { Panel } from "../ui/basics";

type Sample = Amounts & { time: number };
type ChartProps = { label: string; field: keyof Amounts; samples: Sample[]; format: (value: number) => string };

const MAX_SAMPLES = 600;
const MIN_SECONDS = 60;
const HEIGHT = 110;

function color(name: string): () => string {
  return () => getComputedStyle(document.documentElement).getPropertyValue(name);
}

function timeRange(times: ArrayLike<number>): [number, number] {
  const last = times[times.length - 1] ?? Date.now() / 1000;
  return [Math.min(times[0] ?? last, last - MIN_SECONDS), last];
}

/** The vertical axis reaches at least to `least`. */
function options(format: ChartProps["format"], least: number): uPlot.Options {
  const axis = {
    stroke: color("--muted"),
    grid: { stroke: color("--line"), width: 1 },
    ticks: { show: false },
    font: "11px system-ui",
  };
  const clock = (time: number): string => new Date(time * 1000).toLocaleTimeString("en-GB");
  return {
    width: 300,
    height: HEIGHT,
    legend: { show: false },
    cursor: { show: false },
    scales: {
      x: { range: ({ data: [times] }) => timeRange(times) },
      y: { range: (_, __, max) => [0, Math.max(max * 1.2, least)] },
    },
    axes: [
      { ...axis, size: 24, space: 90, values: (_, times) => times.map(clock) },
      { ...axis, size: 62, values: (_, values) => values.map(format) },
    ],
    series: [{}, { stroke: color("--accent"), fill: color("--accent-soft"), width: 2, points: { size: 4 } }],
  };
}

function Chart({ label, field, samples, format }: ChartProps): JSX.Element {
  const element = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot | null>(null);
  useEffect(() => {
    const parent = element.current;
    if (!parent) return;
    const chart = new uPlot(options(format, field === "cpu" ? 0.01 : 2 ** 20), [[], []], parent);
    const observer = new ResizeObserver(() => chart.setSize({ width: parent.clientWidth, height: HEIGHT }));
    observer.observe(parent);
    plot.current = chart;
    return () => {
      observer.disconnect();
      chart.destroy();
    };
  }, [format, field]);
  useEffect(
    () => plot.current?.setData([samples.map(({ time }) => time), samples.map((sample) => sample[field])]),
    [samples, field],
  );
  return (
    <figure class="chart">
      <figcaption>
        <span class="muted">{label}</span> <strong>{format(samples.at(-1)?.[field] ?? 0)}</strong>
      </figcaption>
      <div ref={element} />
    </figure>
  );
}

function add(samples: Sample[] | undefined, amounts: Amounts): Sample[] {
  return [...(samples ?? []), { ...amounts, time: Date.now() / 1000 }].slice(-MAX_SAMPLES);
}

export function Usage({ object }: { object: Address }): JSX.Element {
  const { data, error } = useFold({ view: "usage", object }, add);
  const problem = error?.code === 404 ? "No figures yet. They appear while containers are running." : error?.message;
  return (
    <Panel title="Usage" note="since this page was opened">
      {data && <Chart label="CPU" field="cpu" samples={data} format={cores} />}
      {data && <Chart label="Memory" field="memory" samples={data} format={bytes} />}
      {(error || !data) && <p class="inset muted">{problem ?? "Loading…"}</p>}
    </Panel>
  );
}
