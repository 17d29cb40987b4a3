// Edits an object's YAML. Saving takes two steps: a dry run with a diff, and the update.

import { structuredPatch } from "diff";
import type { JSX } from "preact";
import { useEffect, useState } from "preact/hooks";
import { call, useCall } from "../api";
import type { Address } from "../types";
import { show } from "../ui/basics";
import { Dialog } from "../ui/dialog";

type Outcome = { yaml: string; warnings: string[] };

const DIFF_TIMEOUT_MS = 2000;
const LINE_CLASSES: Record<string, string> = { "+": "added", "-": "removed", "@": "muted" };

function Diff({ before, after }: { before: string; after: string }): JSX.Element {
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

function Form({ object, original, onClose }: { object: Address; original: string; onClose: () => void }): JSX.Element {
  const [edited, setEdited] = useState(original);
  const [state, setState] = useState<{ busy?: boolean; error?: string; review?: Outcome }>({});
  const { busy, error, review } = state;
  const submit = (dryRun: boolean): void => {
    setState({ review, busy: true });
    call<Outcome>(object, "edit", { original, edited, dryRun }).then(
      (outcome) => (dryRun ? setState({ review: outcome }) : onClose()),
      (error: Error) => setState({ error: error.message }),
    );
  };
  useEffect(() => {
    if (edited === original) return;
    // Escape would close the dialog, and lose the changes.
    const onKeyDown = (event: KeyboardEvent): void => void (event.key === "Escape" && event.preventDefault());
    const onUnload = (event: Event): void => event.preventDefault();
    addEventListener("keydown", onKeyDown);
    addEventListener("beforeunload", onUnload);
    return () => {
      removeEventListener("keydown", onKeyDown);
      removeEventListener("beforeunload", onUnload);
    };
  }, [edited, original]);
  return (
    <form onSubmit={(event) => event.preventDefault()}>
      {review ? (
        <>
          <p class="outcome ready">The server accepted this change in a dry run. Nothing is saved yet.</p>
          {review.warnings.map((warning) => (
            <p key={warning} class="outcome starting">
              {warning}
            </p>
          ))}
          <Diff before={original} after={review.yaml} />
        </>
      ) : (
        <textarea
          aria-label="YAML"
          spellcheck={false}
          wrap="off"
          value={edited}
          onInput={(event) => setEdited(event.currentTarget.value)}
        />
      )}
      {error && (
        <p class="outcome failing" role="alert">
          {error}
        </p>
      )}
      <footer>
        <button type="button" onClick={onClose}>
          Cancel
        </button>
        {review && (
          <button type="button" onClick={() => setState({})}>
            Back
          </button>
        )}
        <button type="button" class="primary" disabled={busy || edited === original} onClick={() => submit(!review)}>
          {review ? "Save" : "Review changes"}
        </button>
      </footer>
    </form>
  );
}

function Loader({ object, onClose }: { object: Address; onClose: () => void }): JSX.Element {
  return (
    <>
      {show(useCall<string>(object, "editable"), (original) => (
        <Form object={object} original={original} onClose={onClose} />
      ))}
    </>
  );
}

export function Editor({
  object,
  title,
  onClose,
}: {
  object: Address;
  title: string;
  onClose: () => void;
}): JSX.Element {
  const [mayShow, setMayShow] = useState(object.resource !== "secrets");
  return (
    <Dialog title={title} wide onClose={onClose}>
      {mayShow ? (
        <Loader object={object} onClose={onClose} />
      ) : (
        <>
          <p>The editor shows all values of the Secret, in base64.</p>
          <footer>
            <button type="button" onClick={onClose}>
              Cancel
            </button>
            <button type="button" class="primary" onClick={() => setMayShow(true)}>
              Show and edit
            </button>
          </footer>
        </>
      )}
    </Dialog>
  );
}
