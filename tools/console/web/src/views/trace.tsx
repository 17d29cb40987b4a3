// The path of a request, hop by hop, from the engine of `skiff trace`.

import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { firstMessage, type Loaded, useFold, useView } from "../api";
import { useCluster, useNamespace } from "../cluster";
import { href, param, setParams } from "../router";
import type { Reference } from "../types";
import { Badge, Empty, ObjectLink, Page, Panel, show } from "../ui/basics";
import { Icon } from "../ui/icon";

type Hop = {
  stage: string;
  object: string;
  says: string;
  details?: string[];
  passes: boolean;
  unreached?: true;
  links?: Reference[];
};
type End = { name: string; address: string; node?: string; reached: boolean; why?: string };
type Story = { from: string; to: string; hops: Hop[]; ends?: End[]; reached: boolean; conclusion: string };
type Traceable = { apps: Record<"ingresses" | "services", { trace: string }[]>[] };

const MAX_SUGGESTIONS = 12;
const MAX_SOURCES = 500;

const STAGES: Record<string, [name: string, purpose: string]> = {
  name: ["DNS", "The client looks up the host name to get an IP address."],
  announcer: [
    "Load balancer",
    "One node announces the Service's external address on the network, and receives its traffic.",
  ],
  listener: ["Listener", "A program on the node accepts the connection on this port."],
  gateway: ["Gateway", "A listener of a Gateway accepts requests by their port, protocol and host name."],
  certificate: ["TLS", "The ingress picks a certificate by the host name that the client asks for."],
  ingress: ["Ingress rule", "The ingress matches the host and path against the Ingress rules to choose a Service."],
  "gateway-route": ["Gateway route", "The routes on the listener match the request, and choose a Service by weight."],
  authentication: ["Authentication", "The ingress checks the client's credentials before it forwards the request."],
  service: ["Service", "A Service gives a changing set of pods one stable name and address."],
  endpoints: ["EndpointSlice", "EndpointSlices list the addresses of the Service's pods, and which of them are ready."],
  rules: [
    "Kernel rules",
    "The node's service proxy has rules that replace the Service's address with that of one pod.",
  ],
  policy: ["NetworkPolicy", "NetworkPolicies decide whether this client may connect to this pod and port."],
  route: ["Route", "A route sends the packet to this node's pod bridge, or through the tunnel to another node."],
  path: ["Node network", "The two nodes send each other a small and a full-size packet through the pod network."],
  pod: ["Pod", "A pod has its own network namespace and IP address."],
  pods: ["Bridge and veth", "A veth pair connects each pod to the node's bridge."],
  container: ["Container", "A process in the container must listen on the port, and respond."],
  firewall: ["Host firewall", "Other programs have firewall rules on the node, which skiff does not control."],
  probe: ["Real packet", "A real packet was sent along this path, to confirm what the rules say."],
};

function HopView({ hop, step, isFatal }: { hop: Hop; step: number; isFatal: boolean }): JSX.Element {
  const [name, purpose] = STAGES[hop.stage] ?? [hop.stage, ""];
  const state = hop.unreached ? "unreached" : hop.passes ? "passes" : isFatal ? "blocked" : "doubtful";
  return (
    <li class={`hop ${state}`} style={{ "--step": step }}>
      <span class="marker" role="img" aria-label={state}>
        {!hop.unreached && <Icon name={hop.passes ? "check" : isFatal ? "cross" : "alert"} />}
      </span>
      <details open={state === "blocked"}>
        <summary class="stop">
          <span class="stage">{name}</span>
          <span>
            <strong>{hop.object}</strong> <span class="muted">{hop.says}</span>{" "}
            {hop.unreached && <Badge>not reached</Badge>}
          </span>
          <Icon name="chevron" />
        </summary>
        <p>{purpose}</p>
        {hop.links?.map((link, at) => (
          <p key={at}>
            <ObjectLink to={link}>
              {link.kind} {link.name}
            </ObjectLink>
          </p>
        ))}
        {hop.details && <pre>{hop.details.join("\n")}</pre>}
      </details>
    </li>
  );
}

function Path({ story: { from, hops, ends, reached, conclusion } }: { story: Story }): JSX.Element {
  return (
    <>
      <output class={reached ? "outcome ready" : "outcome failing"}>
        <Icon name={reached ? "check" : "cross"} /> <span>{conclusion}.</span>
      </output>
      <ol class="path panel">
        <li class="hop source">
          <span class="marker" />
          <div>
            <span class="stage">Client</span> <strong>{from}</strong>
          </div>
        </li>
        {hops.map((hop, at) => (
          <HopView
            key={`${at} ${hop.stage}`}
            hop={hop}
            step={at + 1}
            isFatal={!reached && (hop.stage !== "name" || at === hops.length - 1)}
          />
        ))}
        {ends && (
          <li class="ends">
            {ends.map(({ name, address, node, reached, why }) => (
              <div key={address} class={reached ? "end ready" : "end failing"}>
                <strong>{name}</strong>
                <span class="muted small">
                  {address}
                  {node && ` on ${node}`}
                </span>
                {why && <span class="small">{why}</span>}
              </div>
            ))}
          </li>
        )}
      </ol>
    </>
  );
}

function Suggestions(): JSX.Element {
  const apps = useView<Traceable>({ view: "map", namespace: useNamespace() }).data?.apps ?? [];
  const all = [...apps.flatMap((app) => app.ingresses), ...apps.flatMap((app) => app.services)];
  const destinations = [...new Set(all.map((card) => card.trace))].filter(Boolean).slice(0, MAX_SUGGESTIONS);
  return (
    <>
      <Empty title="Follow a request to its pod">
        Enter a URL or a Service, and see each step that the request takes, or where it stops.
      </Empty>
      {destinations.length > 0 && (
        <Panel title="In this cluster">
          <div class="inset chips">
            {destinations.map((to) => (
              <a key={to} class="stop" href={href("/trace", { to })}>
                <Badge>{to}</Badge>
              </a>
            ))}
          </div>
        </Panel>
      )}
    </>
  );
}

type Names = { put: { namespace: string; name: string }[] };

function useNames(resource: string, namespace: string): Names["put"] {
  const keepFirst = (first: Names | undefined, message: Names): Names => first ?? message;
  return useFold({ view: "table", list: { resource, namespace } }, keepFirst).data?.put.slice(0, MAX_SOURCES) ?? [];
}

/** The places where a request can start. They are loaded when the field gets the focus. */
function Sources({ namespace }: { namespace: string }): JSX.Element {
  const pods = useNames("pods", namespace).map((pod) => `pod/${pod.namespace}/${pod.name}`);
  const nodes = useNames("nodes", "").map((node) => `node/${node.name}`);
  return (
    <>
      {["outside", ...nodes, ...pods].map((source) => (
        <option key={source} value={source} />
      ))}
    </>
  );
}

export function TraceView(): JSX.Element {
  const { defaultNamespace, readOnly } = useCluster();
  const selected = useNamespace();
  const [to, from] = [param("to"), param("from")];
  const query = { view: "trace", to, from, namespace: selected || defaultNamespace, live: false };
  const traced = useView<Story>(to ? query : null);
  // A real packet is sent once for each click. Its result replaces the trace until the URL changes.
  const [probe, setProbe] = useState<{ url: string; result: Loaded<Story> }>();
  const loaded = probe?.url === location.href ? probe.result : traced;
  const [hasSources, setSources] = useState(false);
  const onSubmit = (event: SubmitEvent): void => {
    event.preventDefault();
    const form = new FormData(event.target as HTMLFormElement, event.submitter);
    const fields = { to: String(form.get("to")).trim(), from: String(form.get("from")).trim() };
    setParams(fields, false);
    const url = location.href;
    setProbe(form.has("live") ? { url, result: {} } : undefined);
    if (form.has("live"))
      firstMessage<Story>({ ...query, ...fields, live: true }).then((result) =>
        setProbe((sent) => sent && { url, result }),
      );
  };
  return (
    <Page title="Trace">
      <form class="trace-form" key={`${to} ${from}`} onSubmit={onSubmit}>
        <label>
          Destination, in the namespace {query.namespace} unless it names one
          <input
            class="search"
            name="to"
            defaultValue={to}
            required
            spellcheck={false}
            placeholder="https://shop.example/cart, svc/web:80 or svc/shop/web:80"
          />
        </label>
        <label>
          From
          <input
            name="from"
            defaultValue={from}
            list="sources"
            autocomplete="off"
            spellcheck={false}
            placeholder="outside, pod/NAME or node/NAME"
            onFocus={() => setSources(true)}
          />
        </label>
        <datalist id="sources">{hasSources && <Sources namespace={selected} />}</datalist>
        <button type="submit" class="primary">
          Trace
        </button>
        {!readOnly && (
          <button type="submit" name="live" value="1">
            Send a packet
          </button>
        )}
      </form>
      {to ? show(loaded, (story) => <Path key={`${to} ${from}`} story={story} />) : <Suggestions />}
    </Page>
  );
}
