// The merged log of a pod or a workload.

import type { JSX } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { call, useFold } from "../api";
import { count } from "../format";
import { param, setParams } from "../router";
import type { Address, Details } from "../types";
import { Alert, Empty, SearchBox, searchFilter, show, Toggle } from "../ui/basics";
import { Dialog } from "../ui/dialog";
import { useVisibleRange } from "../ui/virtual";
import { expanded, LineText } from "./log-line";

type Line = { time: number; source: string; text: string };
type Status = { errors: Record<string, string>; containers: number; followed: number };
type Batch = Status & { reset: boolean; batch: { lines: Line[]; skipped: number } };
type Log = Status & { lines: Line[]; skipped: number };

const MAX_LINES = 10_000;
const MAX_CHARS = 10_000_000;
/** As in logs.css. */
const ROW_PIXELS = 20;
/** Wrapped lines differ in height, so they are added a page at a time instead of while scrolling. */
const WRAPPED_LINES = 200;

function append(log: Log | undefined, { reset, batch, ...status }: Batch): Log {
  const before = reset ? undefined : log;
  const lines = [...(before?.lines ?? []), ...batch.lines]
    .sort((one, other) => one.time - other.time)
    .slice(-MAX_LINES);
  let chars = 0;
  const tooOld = lines.findLastIndex(({ text }) => {
    chars += text.length;
    return chars > MAX_CHARS;
  });
  return { ...status, lines: lines.slice(tooOld + 1), skipped: (before?.skipped ?? 0) + batch.skipped };
}

function hue(source: string): number {
  return [...source].reduce((hash, char) => (hash * 31 + char.charCodeAt(0)) % 360, 0);
}

function clock(micros: number): string {
  const date = new Date(micros / 1000);
  return `${date.toTimeString().slice(0, 8)}.${String(date.getMilliseconds()).padStart(3, "0")}`;
}

type LinesProps = { lines: Line[]; label: (source: string) => string; follow: boolean; onScrollUp: () => void };

function Lines({ lines, label, follow, onScrollUp }: LinesProps): JSX.Element {
  const scroller = useRef<HTMLDivElement>(null);
  const lastTop = useRef(0);
  const [opened, setOpened] = useState<Line>();
  const range = useVisibleRange(scroller, ROW_PIXELS, lines.length);
  const [wrapped, setWrapped] = useState(WRAPPED_LINES);
  const wrap = param("wrap") !== "";
  const shown = wrap ? Math.min(wrapped, lines.length) : range[1] - range[0];
  const [start, end] = follow || wrap ? [lines.length - shown, lines.length] : range;
  useLayoutEffect(() => {
    if (!follow || !scroller.current) return;
    scroller.current.scrollTop = scroller.current.scrollHeight;
    lastTop.current = scroller.current.scrollTop;
  }, [follow, lines, wrap]);
  const onScroll = ({
    currentTarget: { scrollTop, scrollHeight, clientHeight },
  }: {
    currentTarget: HTMLElement;
  }): void => {
    if (follow && scrollTop < lastTop.current && scrollHeight - scrollTop - clientHeight > ROW_PIXELS) onScrollUp();
  };
  const raw = param("raw") !== "";
  return (
    <div class="panel scroller log" role="log" aria-live="off" ref={scroller} onScroll={onScroll}>
      {wrap && start > 0 && (
        <button type="button" onClick={() => setWrapped(wrapped + WRAPPED_LINES)}>
          Show earlier lines
        </button>
      )}
      <div
        class={wrap ? "wrapped" : ""}
        style={wrap ? {} : { paddingTop: `${start * ROW_PIXELS}px`, height: `${lines.length * ROW_PIXELS}px` }}
      >
        {lines.slice(start, end).map((line, at) => (
          <div key={start + at} class="line">
            <button type="button" class="plain muted stop" title="Show the whole line" onClick={() => setOpened(line)}>
              {clock(line.time)}
            </button>
            <span class="source" title={line.source} style={{ "--hue": hue(line.source) }}>
              {label(line.source)}
            </span>
            <LineText text={line.text} raw={raw} wrap={wrap} />
          </div>
        ))}
      </div>
      {opened && (
        <Dialog title={opened.source} wide onClose={() => setOpened(undefined)}>
          <pre>{expanded(opened.text)}</pre>
          <footer>
            <button type="button" onClick={() => setOpened(undefined)}>
              Close
            </button>
          </footer>
        </Dialog>
      )}
    </div>
  );
}

function save(download: string, text: string): void {
  const href = URL.createObjectURL(new Blob([text], { type: "text/plain" }));
  Object.assign(document.createElement("a"), { href, download }).click();
  URL.revokeObjectURL(href);
}

function notes({ lines, skipped, containers, followed }: Log, command: string): string {
  const all = [
    `${count(lines.length, "line")} from ${followed < containers ? `${followed} of ` : ""}${count(containers, "container")}.`,
  ];
  if (skipped > 0) all.push(`${count(skipped, "line")} arrived too fast to show. To see them, run: ${command}`);
  return all.join(" ");
}

export function Logs({ object, details }: { object: Address; details: Details }): JSX.Element {
  const { containers, commands } = details;
  const [container, previous] = [param("container"), param("previous") !== ""];
  const loaded = useFold({ view: "logs", object, container, previous }, append);
  // While the log is not followed, its lines stay as they were, so that they can be read.
  const key = `${container} ${previous}`;
  const [paused, setPaused] = useState<{ key: string; lines: Line[] }>();
  const frozen = paused?.key === key ? paused.lines : undefined;
  const pause = (): void => setPaused({ key, lines: loaded.data?.lines ?? [] });
  const [download, setDownload] = useState<{ busy?: boolean; message?: string }>({});
  const onDownload = (): void => {
    setDownload({ busy: true });
    call<string>(object, "log", { container, previous })
      .then((text) => save(`${object.name}.log`, text))
      .then(() => setDownload({}), setDownload);
  };
  const label = (source: string): string => {
    const [pod = "", name = ""] = source.split("/");
    return [object.resource !== "pods" && pod.split("-").at(-1), containers.length > 1 && name]
      .filter(Boolean)
      .join("/");
  };
  const content = (log: Log): JSX.Element => {
    const matches = searchFilter();
    const all = frozen ?? log.lines;
    const lines = param("q") ? all.filter(({ source, text }) => matches(`${source} ${text}`)) : all;
    if (lines.length > 0) return <Lines lines={lines} label={label} follow={!frozen} onScrollUp={pause} />;
    if (all.length > 0) return <Empty title="No line matches the search" />;
    if (log.containers > 0) return <Empty title="The log is empty">New lines appear here as they are written.</Empty>;
    return <Empty title={previous ? "No container has been restarted" : "No container has a log yet"} />;
  };
  return (
    <>
      <div class="tools">
        <SearchBox label="Search the log" />
        {containers.length > 1 && (
          <select
            aria-label="Container"
            value={container}
            onChange={(event) => setParams({ container: event.currentTarget.value })}
          >
            <option value="">All containers</option>
            {containers.map((name) => (
              <option key={name}>{name}</option>
            ))}
          </select>
        )}
        <label class="check">
          <input type="checkbox" checked={!frozen} onChange={() => (frozen ? setPaused(undefined) : pause())} /> Follow
        </label>
        <Toggle name="previous" label="Previous container" />
        <Toggle name="raw" label="Raw JSON" />
        <Toggle name="wrap" label="Wrap" />
        <button type="button" disabled={download.busy || !loaded.data?.containers} onClick={onDownload}>
          Download
        </button>
      </div>
      <Alert text={download.message} />
      {Object.entries(loaded.data?.errors ?? {})
        .slice(0, 3)
        .map(([source, error]) => (
          <p key={source} class="outcome starting">
            {source}: {error}
          </p>
        ))}
      {show(loaded, (log) => (
        <>
          {content(log)}
          <output class="muted small">{notes(log, commands.logs)}</output>
        </>
      ))}
    </>
  );
}
