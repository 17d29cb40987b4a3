// The page of one object, with its tabs.

import type { ComponentChildren, JSX } from "preact";
import { useCall, useView } from "../api";
import { useCluster } from "../cluster";
import { plural } from "../format";
import { href, objectHref, param } from "../router";
import type { Address, Details, Right } from "../types";
import { Empty, Page, show } from "../ui/basics";
import { Actions, WITH_ROLLOUTS } from "./actions";
import { History } from "./history";
import { Logs } from "./logs";
import { Shell } from "./shell";
import { Summary } from "./summary";
import { ObjectTimeline } from "./timeline";

function Describe({ object }: { object: Address }): JSX.Element {
  return (
    <>
      {show(useCall<string>(object, "describe"), (text) => (
        <pre class="panel scroller document">{text}</pre>
      ))}
    </>
  );
}

function Yaml({ text }: { text: string }): JSX.Element {
  // The odd parts are keys.
  const parts = text.length > 200_000 ? [text] : text.split(/(?<=^[ -]*)([\w./][\w./-]*)(?=:(?: |$))/m);
  return (
    <pre class="panel scroller document">
      {parts.map((part, at) =>
        at % 2 ? (
          <span key={at} class="key">
            {part}
          </span>
        ) : (
          part
        ),
      )}
    </pre>
  );
}

function tabs(object: Address, details: Details, rights: Right[]): Map<string, () => ComponentChildren> {
  const all = new Map<string, () => ComponentChildren>();
  all.set("Summary", () => <Summary object={object} details={details} />);
  if (details.hasLogs && rights.includes("logs")) all.set("Logs", () => <Logs object={object} details={details} />);
  // The page renders the shell itself, so that it stays open behind the other tabs.
  if (details.hasLogs && rights.includes("exec")) all.set("Shell", () => false);
  all.set("Timeline", () => <ObjectTimeline object={object} />);
  if (WITH_ROLLOUTS.includes(object.resource))
    all.set("History", () => <History object={object} details={details} mayUndo={rights.includes("patch")} />);
  all.set("YAML", () => <Yaml text={details.yaml} />);
  if (object.resource !== "secrets") all.set("Describe", () => <Describe object={object} />);
  return all;
}

export function ObjectView({ object }: { object: Address }): JSX.Element {
  const kind = useCluster().kinds.find((known) => known.resource === object.resource);
  const loaded = useView<Details>({ view: "object", object });
  const rights = useCall<Right[]>(object, "rights");
  const tab = param("tab") || "summary";
  const exists = loaded.error?.code !== 404;
  const crumbs = (
    <>
      <a href={href(`/objects/${object.resource}`)}>{kind ? plural(kind.kind) : object.resource}</a>
      {object.namespace && (
        <>
          {" "}
          / <a href={href("/map", { ns: object.namespace })}>{object.namespace}</a>
        </>
      )}
    </>
  );
  const actions = exists && kind && loaded.data && (
    <Actions object={object} kind={kind} details={loaded.data} rights={rights.data ?? []} />
  );
  return (
    <Page
      title={object.name ?? ""}
      above={crumbs}
      tools={actions}
      fill={!["summary", "timeline", "history"].includes(tab)}
    >
      {!exists && loaded.data ? (
        <Empty title="This object was deleted">It appears here if it is created again.</Empty>
      ) : (
        show(loaded, (details) => {
          const all = [...tabs(object, details, rights.data ?? [])];
          const content = all.find(([name]) => name.toLowerCase() === tab)?.[1]();
          return (
            <>
              <nav class="tabs" aria-label="Tabs">
                {all.map(([name]) => (
                  <a
                    key={name}
                    href={objectHref(object, { tab: name === "Summary" ? "" : name.toLowerCase() })}
                    aria-current={name.toLowerCase() === tab ? "page" : undefined}
                  >
                    {name}
                  </a>
                ))}
              </nav>
              {all.some(([name]) => name === "Shell") && (
                <Shell object={object} details={details} isShown={tab === "shell"} />
              )}
              {content ??
                show(rights, () => (
                  <Empty title="This tab is not available">
                    The object does not have it, or you do not have the permission.
                  </Empty>
                ))}
            </>
          );
        })
      )}
    </Page>
  );
}
