import { structuredPatch } from "diff";
import type { JSX } from "preact";

const DIFF_TIMEOUT_MS = 2000;
const LINE_CLASSES: Record<string, string> = { "+": "added", "-": "removed", "@": "muted" };

export function Diff({ before, after }: { before: string; after: string }): JSX.Element {
  const patch = structuredPatch("", "", before, after, "", "", { context: 3, timeout: DIFF_TIMEOUT_MS });
  if (!patch) return <p class="muted">The difference is too large to show.</p>;
  const lines = patch.hunks.flatMap((hunk) => [`@ line ${hunk.newStart}`, ...hunk.lines]);
  if (lines.length === 0) return <p class="muted">Nothing would change.</p>;
  return (
    <pre class="diff">
      {lines.map((line, at) => (
        <div key={at} class={LINE_CLASSES[line.charAt(0)]}>
          {line}
        </div>
      ))}
    </pre>
  );
}
