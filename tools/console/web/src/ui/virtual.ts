// Long lists render only the rows that are in view.

import type { RefObject } from "preact";
import { useLayoutEffect, useState } from "preact/hooks";

const EXTRA_ROWS = 12;

/** The range of rows to render in a scrolling element. All rows have the same height in pixels. */
export function useVisibleRange(
  scroller: RefObject<HTMLElement | null>,
  rowHeight: number,
  rows: number,
): [number, number] {
  const [first, setFirst] = useState(0);
  useLayoutEffect(() => {
    const element = scroller.current;
    if (!element) return;
    const update = (): void => setFirst(Math.floor(element.scrollTop / rowHeight));
    element.addEventListener("scroll", update, { passive: true });
    return () => element.removeEventListener("scroll", update);
  }, [scroller, rowHeight]);
  const inView = Math.ceil(Math.max(screen.height, innerHeight) / rowHeight);
  const start = Math.max(0, Math.min(first, rows - inView) - EXTRA_ROWS);
  return [start, Math.min(rows, start + inView + 2 * EXTRA_ROWS)];
}
