// The URL is the state of each view, so that it can be bookmarked and reloaded.

import { useLayoutEffect, useState } from "preact/hooks";
import type { Address } from "./types";

export type Params = Record<string, string>;

export function navigate(url: string, replace: boolean = false): void {
  history[replace ? "replaceState" : "pushState"](null, "", url);
  dispatchEvent(new PopStateEvent("popstate"));
}

export function param(name: string): string {
  return new URLSearchParams(location.search).get(name) ?? "";
}

/** Changes parameters of the current view. An empty value removes one, except for the namespace. */
export function setParams(params: Params, replace: boolean = true): void {
  navigate(
    href(location.pathname, { ...Object.fromEntries(new URLSearchParams(location.search)), ...params }),
    replace,
  );
}

/** A link that keeps the selected namespace. */
export function href(path: string, params: Params = {}): string {
  const selected = new URLSearchParams(location.search).get("ns");
  const all = Object.entries(selected === null ? params : { ns: selected, ...params });
  const query = new URLSearchParams(all.filter(([name, value]) => value || name === "ns")).toString();
  return query ? `${path}?${query}` : path;
}

export function objectHref({ resource, namespace, name }: Address, params: Params = {}): string {
  const parts = [resource, namespace || "-", name ?? ""].map(encodeURIComponent);
  return href(`/objects/${parts.join("/")}`, params);
}

function decode(segment: string): string {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}

function followLink(event: MouseEvent): void {
  const link = (event.target as Element).closest("a");
  if (!link || link.target || event.metaKey || event.ctrlKey || event.shiftKey || event.altKey) return;
  event.preventDefault();
  navigate(link.href);
}

/** The segments of the path. The caller renders again whenever the URL changes. */
export function useRoute(): string[] {
  const [, setUrl] = useState(location.href);
  useLayoutEffect(() => {
    const changed = (): void => setUrl(location.href);
    addEventListener("popstate", changed);
    addEventListener("click", followLink);
    return () => {
      removeEventListener("popstate", changed);
      removeEventListener("click", followLink);
    };
  }, []);
  return location.pathname.split("/").filter(Boolean).map(decode);
}
