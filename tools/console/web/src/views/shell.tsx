// A shell in a container.

import type { JSX } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { openSocket } from "../api";
import { param, setParams } from "../router";
import type { Address, Details } from "../types";
import { Empty } from "../ui/basics";

type Props = { object: Address; details: Details; isShown: boolean };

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

/** It starts when it is first shown, and keeps running while it is hidden. */
export function Shell({ object, details, isShown }: Props): JSX.Element | null {
  const readyFirst = details.pods.toSorted(
    (one, other) => Number(other.state === "ready") - Number(one.state === "ready"),
  );
  const pods = object.resource === "pods" ? [object.name ?? ""] : readyFirst.map((pod) => pod.object.name);
  // Neither a rollout nor the parameters of another tab may move an open shell.
  const chosen = useRef({ pod: "", container: "" });
  if (isShown) {
    chosen.current = {
      pod: param("pod") || chosen.current.pod || (pods[0] ?? ""),
      container: param("container") || chosen.current.container || (details.containers[0] ?? ""),
    };
  }
  const { pod, container } = chosen.current;
  const [attempt, setAttempt] = useState(0);
  if (!pod) return isShown ? <Empty title="There is no pod to open a shell in" /> : null;
  return (
    <div class="shell-tab" hidden={!isShown}>
      <div class="tools">
        <Choice name="pod" label="Pod" value={pod} all={pods} />
        <Choice name="container" label="Container" value={container} all={details.containers} />
        <span class="muted small">
          The shell ends when you leave this object. If the image has no shell, use{" "}
          <code>{details.commands.debug}</code>.
        </span>
      </div>
      <Session
        key={`${pod} ${container} ${attempt}`}
        namespace={object.namespace}
        pod={pod}
        container={container}
        onRestart={() => setAttempt(attempt + 1)}
      />
    </div>
  );
}
