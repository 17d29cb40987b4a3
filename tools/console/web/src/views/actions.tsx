// The buttons that change an object, and their dialogs.

import type { ComponentChildren, JSX } from "preact";
import { useEffect, useState } from "preact/hooks";
import { call, UNREACHABLE } from "../api";
import { href, navigate, objectHref } from "../router";
import type { Address, Details, Json, Kind, Reference, Right } from "../types";
import { Alert } from "../ui/basics";
import { Dialog } from "../ui/dialog";
import { Editor } from "./editor";

type Props = { object: Address; kind: Kind; details: Details; rights: Right[] };
type Result = { warnings?: string[] } | null;

type ConfirmProps = {
  title: string;
  verb: string;
  danger?: boolean;
  run: (form: FormData) => Promise<Result>;
  onClose: () => void;
  children: ComponentChildren;
};

export const WITH_ROLLOUTS = ["deployments.apps", "statefulsets.apps", "daemonsets.apps"];
const DRAIN_INTERVAL_MS = 1500;
/** A browser may abort requests when a network interface changes, as when a pod on the same host stops. */
const DRAIN_MAX_LOST_REQUESTS = 3;

export function Confirm({ title, verb, danger, run, onClose, children }: ConfirmProps): JSX.Element {
  const [state, setState] = useState<{ busy?: boolean; error?: string; warnings?: string[] }>({});
  const onSubmit = (event: SubmitEvent): void => {
    event.preventDefault();
    setState({ busy: true });
    run(new FormData(event.target as HTMLFormElement)).then(
      (result) => (result?.warnings?.length ? setState({ warnings: result.warnings }) : onClose()),
      (error: Error) => setState({ error: error.message }),
    );
  };
  return (
    <Dialog title={title} onClose={onClose}>
      <form onSubmit={onSubmit}>
        {children}
        <Alert text={state.error} />
        {state.warnings && <p class="outcome starting">Done, with a warning: {state.warnings.join("\n")}</p>}
        <footer>
          <button type="button" onClick={onClose}>
            {state.warnings ? "Close" : "Cancel"}
          </button>
          {!state.warnings && (
            <button type="submit" class={danger ? "danger" : "primary"} disabled={state.busy}>
              {verb}
            </button>
          )}
        </footer>
      </form>
    </Dialog>
  );
}

/** Evicts pods for as long as the dialog is open. */
function Drain({ object, onClose }: { object: Address; onClose: () => void }): JSX.Element {
  const [options, setOptions] = useState<object>();
  const [left, setLeft] = useState<{ pod: string; uid: string; state: string }[]>();
  const [error, setError] = useState("");
  useEffect(() => {
    let isOpen = options !== undefined;
    const run = async (): Promise<void> => {
      let remaining: string[] | undefined;
      let lost = 0;
      while (isOpen) {
        try {
          const pods = await call<NonNullable<typeof left>>(object, "drain", { ...options, remaining });
          remaining = pods.map(({ uid }) => uid);
          setLeft(pods);
          if (pods.length === 0) return;
          lost = 0;
        } catch (error) {
          lost += 1;
          if ((error as Error).message !== UNREACHABLE.message || lost > DRAIN_MAX_LOST_REQUESTS) throw error;
        }
        await new Promise((resolve) => setTimeout(resolve, DRAIN_INTERVAL_MS));
      }
    };
    run().catch((error: Error) => {
      setError(error.message.replace(/ \(use --[\w-]+ to override\)/g, ""));
      setOptions(undefined);
    });
    return () => {
      isOpen = false;
    };
  }, [options]);
  const onSubmit = (event: SubmitEvent): void => {
    event.preventDefault();
    const form = new FormData(event.target as HTMLFormElement);
    setError("");
    setOptions({ force: form.has("force"), deleteEmptyDirData: form.has("data") });
  };
  const isDone = left?.length === 0;
  return (
    <Dialog title={`Drain ${object.name}`} onClose={onClose}>
      <form onSubmit={onSubmit}>
        <p>
          This cordons the node and evicts its pods, as fast as their disruption budgets allow. DaemonSet pods stay.
        </p>
        <label class="check">
          <input type="checkbox" name="force" /> Also evict pods without a controller. They are not recreated.
        </label>
        <label class="check">
          <input type="checkbox" name="data" /> Also evict pods with emptyDir volumes. That data is lost.
        </label>
        <Alert text={error} />
        {isDone && <p class="outcome ready">The node is drained.</p>}
        {left && !isDone && <pre>{left.map(({ pod, state }) => `${pod}: ${state}`).join("\n")}</pre>}
        <footer>
          <button type="button" onClick={onClose}>
            {options ? (isDone ? "Close" : "Stop") : "Cancel"}
          </button>
          {!options && (
            <button type="submit" class="danger">
              Drain
            </button>
          )}
        </footer>
      </form>
    </Dialog>
  );
}

function PortFields({ spec }: { spec: Json }): JSX.Element {
  const all: Json[] =
    spec.ports ?? (spec.template?.spec ?? spec).containers?.flatMap(({ ports }: Json) => ports ?? []) ?? [];
  const ports = all.filter(({ protocol }) => protocol === "TCP").map((port) => String(port.port ?? port.containerPort));
  return (
    <>
      <label>
        TCP port <input type="number" name="port" min={1} max={65535} required list="ports" defaultValue={ports[0]} />
      </label>
      <datalist id="ports">
        {ports.map((port) => (
          <option key={port} value={port} />
        ))}
      </datalist>
      <label>
        Local port <input type="number" name="local" min={1} max={65535} placeholder="Any free port" />
      </label>
      <p class="muted">Every user of the machine that runs the console can connect to it.</p>
    </>
  );
}

/** The dialog of each action that the object has and the user may take. */
function dialogs({ object, kind, details, rights }: Props, onClose: () => void): Map<string, JSX.Element> {
  const all = new Map<string, JSX.Element>();
  const confirm = (verb: string, run: ConfirmProps["run"], content: ComponentChildren): void => {
    const title = `${verb.replace(" now", "")} ${kind.kind} ${object.name}`;
    all.set(
      verb,
      <Confirm title={title} verb={verb} danger={verb === "Delete"} run={run} onClose={onClose}>
        {content}
      </Confirm>,
    );
  };
  const { spec } = details.manifest;
  const isNode = object.resource === "nodes";
  if (details.hasLogs && rights.includes("forward")) {
    const forward = async (form: FormData): Promise<Result> => {
      await call(object, "forward", { port: Number(form.get("port")), localPort: Number(form.get("local")) });
      navigate(href("/forwards"));
      return null;
    };
    confirm("Forward", forward, <PortFields spec={spec} />);
  }
  if (object.resource === "cronjobs.batch" && rights.includes("run")) {
    const run = async (): Promise<Result> => {
      const job = await call<Result & { object: Reference }>(object, "run");
      if (!job.warnings?.length) navigate(objectHref({ ...job.object, resource: "jobs.batch" }));
      return job;
    };
    confirm("Run now", run, <p>This starts a Job, even if the CronJob is suspended or another Job is running.</p>);
  }
  if (kind.scalable && rights.includes("scale")) {
    const field = (
      <label>
        Replicas{" "}
        <input
          type="number"
          name="replicas"
          min={0}
          max={2 ** 31 - 1}
          required
          defaultValue={String(spec?.replicas ?? "")}
        />
      </label>
    );
    confirm("Scale", (form) => call(object, "scale", { replicas: Number(form.get("replicas")) }), field);
  }
  if (WITH_ROLLOUTS.includes(object.resource) && rights.includes("patch")) {
    confirm(
      "Restart",
      () => call(object, "restart"),
      <p>This replaces its pods with new ones, following its update strategy.</p>,
    );
  }
  if (isNode && rights.includes("patch")) {
    const unschedulable = !spec?.unschedulable;
    const text = unschedulable
      ? "No new pods are scheduled on the node. Its pods keep running."
      : "Pods can be scheduled on the node again.";
    confirm(unschedulable ? "Cordon" : "Uncordon", () => call(object, "cordon", { unschedulable }), <p>{text}</p>);
    if (rights.includes("evict")) all.set("Drain", <Drain object={object} onClose={onClose} />);
  }
  if (kind.verbs.includes("update") && rights.includes("update")) {
    all.set("Edit", <Editor object={object} title={`Edit ${kind.kind} ${object.name}`} onClose={onClose} />);
  }
  if (kind.verbs.includes("delete") && rights.includes("delete")) {
    const scope = object.resource === "namespaces" ? "everything in it" : "the objects that it owns";
    confirm(
      "Delete",
      () => call(object, "delete", { uid: details.uid }),
      <p>This also deletes {scope}. It cannot be undone.</p>,
    );
  }
  return all;
}

export function Actions(props: Props): JSX.Element {
  const { object, details } = props;
  // The dialog is kept as it was opened, so that it does not act on an object that was replaced meanwhile.
  const [dialog, setDialog] = useState<JSX.Element>();
  const all = dialogs(props, () => setDialog(undefined));
  const port = details.manifest.spec?.ports?.[0]?.port;
  const destination = `svc/${object.namespace}/${object.name}${port ? `:${port}` : ""}`;
  return (
    <>
      {object.resource === "services" && (
        <a class="button" href={href("/trace", { to: destination })}>
          Trace
        </a>
      )}
      {[...all].map(([verb, content]) => (
        <button key={verb} type="button" onClick={() => setDialog(content)}>
          {verb}
        </button>
      ))}
      {dialog}
    </>
  );
}
