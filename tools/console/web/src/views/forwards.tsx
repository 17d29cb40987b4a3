// The local ports that the console forwards to pods.

import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { call, useView } from "../api";
import { objectHref } from "../router";
import type { Address } from "../types";
import { Alert, Empty, Page, show } from "../ui/basics";

type Forward = { object: Address; port: number; error: string | null };

export function Forwards(): JSX.Element {
  const loaded = useView<Record<string, Forward>>({ view: "forwards" });
  const [failure, setFailure] = useState<Error>();
  const rows = Object.entries(loaded.data ?? {}).map(([local, { object, port, error }]) => (
    <li key={local} class="server">
      <div>
        <a href={`http://127.0.0.1:${local}/`} target="_blank" rel="noreferrer">
          127.0.0.1:{local}
        </a>{" "}
        to port {port} of{" "}
        <a href={objectHref(object)}>
          {object.resource.replace(/s(\..*)?$/, "")} {object.namespace}/{object.name}
        </a>
        {error && <Alert text={`The last connection failed: ${error}`} />}
      </div>
      <button type="button" onClick={() => call(object, "stopForward", { localPort: Number(local) }).catch(setFailure)}>
        Stop
      </button>
    </li>
  ));
  return (
    <Page title="Port forwards">
      <Alert text={failure?.message} />
      {show(loaded, () =>
        rows.length > 0 ? (
          <ul class="panel rows">{rows}</ul>
        ) : (
          <Empty title="No port is forwarded">Open a pod, a workload or a Service, and click Forward.</Empty>
        ),
      )}
    </Page>
  );
}
