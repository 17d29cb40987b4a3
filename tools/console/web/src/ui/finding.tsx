// A chain of causes, as `skiff why` prints it.

import type { JSX } from "preact";
import type { Details, Finding } from "../types";
import { Dot, ObjectLink, Panel, Prose } from "./basics";
import { Icon } from "./icon";

export function Verdict({ details }: { details: Details }): JSX.Element {
  const { verdict, finding, checked, unchecked } = details;
  const gaps = unchecked.map((what) => `Not checked: ${what}`).join("\n");
  if (finding) {
    const title = { broken: "Why it is not healthy", unknown: "In progress", healthy: "Note" }[verdict];
    return (
      <Panel title={title}>
        <div class="inset">
          <Chain finding={finding} />
          {gaps && <p class="outcome starting">{gaps}</p>}
        </div>
      </Panel>
    );
  }
  return verdict === "healthy" ? (
    <p class="outcome ready">
      <Icon name="check" /> No problems found. Checked: {checked.join("; ")}.
    </p>
  ) : (
    <p class="outcome starting">
      <Icon name="alert" /> {`Its health is unknown.\n${gaps}`}
    </p>
  );
}

export function Chain({ finding, isCause }: { finding: Finding; isCause?: boolean }): JSX.Element {
  const { object, summary, alike, evidence, log, fix, causes, inProgress } = finding;
  return (
    <div class="chain">
      <p class="claim">
        <Dot state={inProgress ? "starting" : "failing"} />
        <span>
          {isCause && <span class="muted">because </span>}
          {object.kind} {finding.cause === "Missing" ? object.name : <ObjectLink to={object} />} {summary}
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
