// Numbers and times as text.

/** The time since a Unix timestamp in seconds: `45s`, `12m`, `3h`, `20d`. */
export function age(time: number | null): string {
  if (time === null) return "";
  const seconds = Math.max(0, Date.now() / 1000 - time);
  if (seconds < 120) return `${Math.floor(seconds)}s`;
  if (seconds < 7200) return `${Math.floor(seconds / 60)}m`;
  return seconds < 172800 ? `${Math.floor(seconds / 3600)}h` : `${Math.floor(seconds / 86400)}d`;
}

/** `1,234`. The first use of `toLocaleString` would delay the first view. */
export function whole(value: number): string {
  return value.toFixed(0).replace(/\B(?=(\d{3})+$)/g, ",");
}

export function short(value: number): string {
  return value >= 100 ? whole(value) : String(Number(value.toPrecision(2)));
}

export function bytes(value: number): string {
  if (value < 2 ** 20) return value === 0 ? "0" : `${short(value / 2 ** 10)} KiB`;
  return value >= 2 ** 30 ? `${short(value / 2 ** 30)} GiB` : `${short(value / 2 ** 20)} MiB`;
}

export function cores(value: number): string {
  return value >= 1 || value === 0 ? short(value) : `${Math.ceil(value * 1000)}m`;
}

/** `1 pod`, `2 pods` */
export function count(number: number, noun: string): string {
  return `${whole(number)} ${noun}${number === 1 ? "" : "s"}`;
}

export function plural(kind: string): string {
  if (kind.endsWith("ss")) return `${kind}es`;
  return kind.endsWith("s") ? kind : `${kind.replace(/([^aeiou])y$/, "$1ie")}s`;
}

/** `OS-Image` becomes `OS image`, and `MinPods` becomes `Min pods`. */
export function heading(column: string): string {
  return column.replace(/-|(?<=[a-z])(?=[A-Z])/g, " ").replace(/ [A-Z](?=[a-z])/g, (start) => start.toLowerCase());
}
