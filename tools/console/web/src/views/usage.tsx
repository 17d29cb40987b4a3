// CPU and memory charts. skiff stores no history, so they begin when the page is opened.

import type { JSX } from "preact";
import { useFold } from "../api";
import { bytes, cores } from "../format";
import type { Address, Amounts } from "../types";
import { Panel } from "../ui/basics";

type Sample = Amounts & { time: number };
type ChartProps = { label: string; field: keyof Amounts; samples: Sample[]; format: (value: number) => string };

const MAX_SAMPLES = 600;
const MIN_SECONDS = 60;

/** The top of the vertical axis. It and its half are round numbers. */
function ceiling(field: keyof Amounts, most: number): number {
  if (field === "memory") return 2 ** Math.max(21, Math.ceil(Math.log2(most)));
  return [0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1].find((top) => top >= most) ?? 2 * Math.ceil(most / 2);
}

function Chart({ label, field, samples, format }: ChartProps): JSX.Element {
  const top = ceiling(field, Math.max(...samples.map((sample) => sample[field])));
  const last = samples.at(-1)?.time ?? 0;
  const first = Math.min(samples[0]?.time ?? 0, last - MIN_SECONDS);
  const points = samples.map(
    (sample) => `${(100 * (sample.time - first)) / (last - first)} ${100 - (100 * sample[field]) / top}`,
  );
  return (
    <figure class="chart">
      <figcaption>
        <span class="muted">{label}</span> <strong>{format(samples.at(-1)?.[field] ?? 0)}</strong>
      </figcaption>
      <div class="ticks">
        {[top, top / 2, 0].map((tick) => (
          <span key={tick}>{format(tick)}</span>
        ))}
      </div>
      <svg viewBox="0 0 100 100" preserveAspectRatio="none" aria-hidden="true">
        <path d="M0 0H100M0 50H100M0 100H100" />
        <path class="series" d={`M${points.join("L")}h0`} />
      </svg>
      <div class="times">
        {[first, last].map((time) => (
          <span key={time}>{new Date(time * 1000).toTimeString().slice(0, 8)}</span>
        ))}
      </div>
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
