// The revisions of a workload, with what each one changed.

import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { call, useCall } from "../api";
import type { Address, Details } from "../types";
import { Badge, Empty, Panel, show } from "../ui/basics";
import { Diff } from "../ui/diff";
import { Confirm } from "./actions";

type Revision = { number: number; cause: string | null; containers: { image: string }[]; yaml: string };
type Props = { object: Address; details: Details; mayUndo: boolean };

export function History({ object, details: { uid, manifest }, mayUndo }: Props): JSX.Element {
  const loaded = useCall<{ current: string; revisions: Revision[] }>(
    object,
    "history",
    manifest.metadata.resourceVersion,
  );
  const [dialog, setDialog] = useState<JSX.Element>();
  const current = loaded.data?.current ?? "";
  const panel = ({ number, cause, containers, yaml }: Revision, at: number, all: Revision[]): JSX.Element => {
    const previous = all[at + 1];
    const undo = (
      <Confirm
        title={`Roll ${object.name} back to revision ${number}`}
        verb="Roll back"
        run={() => call(object, "undo", { uid, revision: number })}
        onClose={() => setDialog(undefined)}
      >
        <Diff before={current} after={yaml} />
      </Confirm>
    );
    const button = mayUndo && (
      <button type="button" onClick={() => setDialog(undo)}>
        Roll back
      </button>
    );
    return (
      <Panel key={number} title={`Revision ${number}`} note={yaml === current ? <Badge>Current</Badge> : button}>
        <div class="inset stack">
          <p>{containers?.map(({ image }) => image).join(", ")}</p>
          {cause && <p class="muted">{cause}</p>}
          <details open={at === 0}>
            <summary>{previous ? `Changes since revision ${previous.number}` : "Pod template"}</summary>
            {previous ? <Diff before={previous.yaml} after={yaml} /> : <pre>{yaml}</pre>}
          </details>
        </div>
      </Panel>
    );
  };
  return (
    <>
      {show(loaded, ({ revisions }) =>
        revisions.length > 0 ? revisions.map(panel) : <Empty title="There are no revisions yet" />,
      )}
      {dialog}
    </>
  );
}
