// A chain of causes, as `skiff why` prints it.

import type { JSX } from "preact";
import type { Finding } from "../types";
import { Dot, ObjectLink, Prose } from "./basics";

/** The last link of the first chain. */
export function rootCause(finding: Finding): Finding {
  return finding.causes[0] ? rootCause(finding.causes[0]) : finding;
}

export function Chain({ finding, isCause }: { finding: Finding; isCause?: boolean }): JSX.Element {
  const { object, summary, alike, evidence, log, fix, causes, inProgress } = finding;
  return (
    <div class="chain">
      <p class="claim">
        <Dot state={inProgress ? "starting" : "failing"} />
        <span>
          {isCause && <span class="muted">because </span>}
          {object.kind} <ObjectLink to={object} /> {summary}
          {alike > 0 && <span class="muted"> (and {alike} more like it)</span>}
        </span>
      </p>
      <div class="reasons">
        {evidence.map((line, at) => (
          <p key={at} class="muted">
            {line}
          </p>
        ))}
        {log && log.lines.length > 0 && <pre>{log.lines.join("\n")}</pre>}
        {log && (
          <ObjectLink to={object} params={{ tab: "logs", container: log.container, previous: log.previous ? "1" : "" }}>
            Open the log of {log.container}
          </ObjectLink>
        )}
        {causes.map((cause, at) => (
          <Chain key={at} finding={cause} isCause />
        ))}
        {fix && (
          <p class="fix">
            <strong>Fix</strong>{" "}
            <span>
              <Prose text={fix} />
            </span>
          </p>
        )}
      </div>
    </div>
  );
}
