// A shell in a container.

import type { JSX } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { openSocket } from "../api";
import { param, setParams } from "../router";
import { Empty } from "../ui/basics";

type Props = { namespace: string; pods: string[]; containers: string[] };

function Session({
  namespace,
  pod,
  container,
  onRestart,
}: {
  namespace: string;
  pod: string;
  container: string;
  onRestart: () => void;
}): JSX.Element {
  const element = useRef<HTMLDivElement>(null);
  const [ended, setEnded] = useState("");
  useEffect(() => {
    let stop: (() => void) | undefined;
    import("./terminal").then(
      ({ runShell }) => {
        const object = { resource: "pods", namespace, name: pod };
        stop = element.current
          ? runShell(element.current, openSocket({ view: "shell", object, container }), setEnded)
          : undefined;
      },
      (error: Error) => setEnded(error.message),
    );
    return () => stop?.();
  }, [namespace, pod, container]);
  return (
    <>
      {ended && (
        <p class="outcome starting" role="alert">
          <span>{ended}</span>{" "}
          <button type="button" onClick={onRestart}>
            Start again
          </button>
        </p>
      )}
      <div class="shell">
        <div ref={element} />
      </div>
    </>
  );
}

function Choice({
  name,
  label,
  value,
  all,
}: {
  name: string;
  label: string;
  value: string;
  all: string[];
}): JSX.Element {
  return (
    <select aria-label={label} value={value} onChange={(event) => setParams({ [name]: event.currentTarget.value })}>
      {[...new Set([...all, value])].map((option) => (
        <option key={option}>{option}</option>
      ))}
    </select>
  );
}

export function Shell({ namespace, pods, containers }: Props): JSX.Element {
  // The first pod changes during a rollout, which must not move an open shell.
  const first = useRef({ pod: "", container: "" });
  if (!first.current.pod) first.current = { pod: pods[0] ?? "", container: containers[0] ?? "" };
  const [pod, container] = [param("pod") || first.current.pod, param("container") || first.current.container];
  const [attempt, setAttempt] = useState(0);
  if (!pod) return <Empty title="There is no pod to open a shell in" />;
  return (
    <>
      <div class="tools">
        <Choice name="pod" label="Pod" value={pod} all={pods} />
        <Choice name="container" label="Container" value={container} all={containers} />
        <span class="muted small">
          If the image has no shell, use <code>skiff debug</code>.
        </span>
      </div>
      <Session
        key={`${pod} ${container} ${attempt}`}
        namespace={namespace}
        pod={pod}
        container={container}
        onRestart={() => setAttempt(attempt + 1)}
      />
    </>
  );
}
