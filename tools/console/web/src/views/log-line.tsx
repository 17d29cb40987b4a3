// One line of a log. A JSON line is shown as its level, its message and its other fields.

import type { JSX } from "preact";

const LEVEL_KEYS = ["level", "severity", "lvl"];
const MESSAGE_KEYS = ["msg", "message"];
const TIME_KEYS = ["time", "ts", "timestamp", "@timestamp"];
/** A row shows no more than this. The whole line opens on a click. */
const MAX_ROW_CHARS = 600;
// biome-ignore lint/suspicious/noControlCharactersInRegex: these are a terminal's escape sequences
const ESCAPES = /\u001b\[[0-9;?]*[A-Za-z]/g;

function parseObject(text: string): Record<string, unknown> | undefined {
  if (!text.startsWith("{")) return undefined;
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

function plain(value: unknown): string {
  try {
    return typeof value === "string" ? value : JSON.stringify(value);
  } catch {
    return "(nested too deeply)";
  }
}

export function expanded(text: string): string {
  try {
    return JSON.stringify(parseObject(text), null, 2) ?? text.replace(ESCAPES, "");
  } catch {
    return text;
  }
}

function tone(level: string): string {
  if (/^(err|fatal|crit|panic)/i.test(level)) return "failing";
  return /^warn/i.test(level) ? "starting" : "";
}

export function LineText({ text, raw, wrap }: { text: string; raw: boolean; wrap: boolean }): JSX.Element {
  const end = wrap ? undefined : MAX_ROW_CHARS;
  const fields = raw ? undefined : parseObject(text);
  if (!fields) return <span>{text.slice(0, end).replace(ESCAPES, "")}</span>;
  const [level, message, time] = [LEVEL_KEYS, MESSAGE_KEYS, TIME_KEYS].map((keys) => keys.find((key) => key in fields));
  const others = Object.entries(fields).filter(([key]) => key !== level && key !== message && key !== time);
  const oneLine = (text: string): string => text.slice(0, end).replace(/[\r\n]+/g, " ");
  return (
    <span>
      {level && (
        <span class={`level ${tone(plain(fields[level]))}`}>{oneLine(plain(fields[level])).toUpperCase()} </span>
      )}
      {message && `${oneLine(plain(fields[message]))} `}
      <span class="muted">{oneLine(others.map(([key, value]) => `${key}=${plain(value)}`).join(" "))}</span>
    </span>
  );
}
