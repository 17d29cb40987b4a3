// The overview: problems first, then nodes, servers and warnings.

import type { JSX } from "preact";
import { useView } from "../api";
import { useNamespace } from "../cluster";
import { bytes, cores, count } from "../format";
import { href, objectHref } from "../router";
import type { Amounts, ClusterEvent, Finding, PodState, Servers } from "../types";
import { Badge, Dot, ObjectLink, Page, Panel, Prose, show, Unreadable } from "../ui/basics";
import { Events } from "../ui/events";
import { rootCause } from "../ui/finding";
import { Icon } from "../ui/icon";

type ClusterNode = { name: string; ready: boolean; cordoned: boolean; pods: number; allocatable: Amounts };

type Summary = {
  problems: Finding[];
  problemCount: number;
  pods: Partial<Record<PodState, number>>;
  workloads: number;
  services: number;
  nodes: ClusterNode[];
  warnings: ClusterEvent[];
  unreadable: string[];
};

type Certificate = { name: string; expires: number; fix: string };

type Backups = { backups: string[]; failures: string[] };

const MAX_NODES = 8;
const EXPIRY_WARNING_DAYS = 30;

function daysLeft({ expires }: Certificate): number {
  return Math.floor((expires - Date.now() / 1000) / 86400);
}

function Tile({ label, value, note, url }: { label: string; value: number; note: string; url: string }): JSX.Element {
  return (
    <a class="tile" href={url}>
      <span class="muted">{label}</span>
      <strong>{value.toLocaleString("en")}</strong>
      <span class="muted small">{note}</span>
    </a>
  );
}

function Tiles({ summary: { nodes, pods, workloads, services } }: { summary: Summary }): JSX.Element {
  const states = Object.entries(pods);
  const total = states.reduce((sum, [, number]) => sum + number, 0);
  return (
    <div class="tiles">
      <Tile
        label="Nodes"
        value={nodes.length}
        note={`${nodes.filter((node) => node.ready).length} ready`}
        url={href("/objects/nodes")}
      />
      <Tile
        label="Pods"
        value={total}
        note={states.map(([state, number]) => `${number} ${state}`).join(", ")}
        url={href("/objects/pods")}
      />
      <Tile label="Workloads" value={workloads} note="See them on the map" url={href("/map")} />
      <Tile label="Services" value={services} note="See their addresses" url={href("/objects/services")} />
    </div>
  );
}

function ProblemRow({ finding }: { finding: Finding }): JSX.Element {
  const { object, summary, inProgress } = finding;
  const root = rootCause(finding);
  return (
    <li>
      <ObjectLink to={object} class="problem stop">
        <Dot state={inProgress ? "starting" : "failing"} />
        <div>
          {object.kind} <strong>{object.name}</strong> {summary}
          <p class="muted">
            {root === finding
              ? (finding.evidence[0] ?? finding.fix)
              : `${root.object.kind} ${root.object.name} ${root.summary}`}
          </p>
        </div>
        {object.namespace && <Badge>{object.namespace}</Badge>}
        <Icon name="chevron" />
      </ObjectLink>
    </li>
  );
}

function Problems({ summary, expiring }: { summary: Summary; expiring: Certificate[] }): JSX.Element {
  const total = summary.problemCount + expiring.length;
  const inProgress = summary.problems.filter((problem) => problem.inProgress).length;
  const unlisted = summary.problemCount - summary.problems.length;
  return (
    <Panel
      title="Problems"
      note={[total > 0 && total, inProgress > 0 && `${inProgress} in progress`].filter(Boolean).join(", and ")}
    >
      <ul class="rows">
        {total === 0 && (
          <li class="healthy">
            <Icon name="check" /> No problems found.
          </li>
        )}
        {expiring.map((certificate) => (
          <li key={certificate.name} class="problem">
            <Dot state={daysLeft(certificate) < 0 ? "failing" : "starting"} />
            <div>
              {certificate.name}{" "}
              {daysLeft(certificate) < 0 ? "has expired" : `expires in ${count(daysLeft(certificate), "day")}`}
              <p class="muted">
                <Prose text={certificate.fix} />
              </p>
            </div>
          </li>
        ))}
        {summary.problems.map((finding) => (
          <ProblemRow key={JSON.stringify(finding.object)} finding={finding} />
        ))}
        {unlisted > 0 && <li class="muted">And {unlisted} more. Select a namespace to see them.</li>}
      </ul>
    </Panel>
  );
}

function Meter({
  label,
  used,
  total,
  format,
}: {
  label: string;
  used?: number;
  total: number;
  format: (value: number) => string;
}): JSX.Element {
  const percent = used === undefined || total === 0 ? 0 : Math.min(100, (100 * used) / total);
  return (
    <div class="meter small">
      <span class="muted">
        {label} {used === undefined ? "–" : format(used)} of {format(total)}
      </span>
      <div>
        <div class={percent > 90 ? "high" : ""} style={{ width: `${percent}%` }} />
      </div>
    </div>
  );
}

function Nodes({ nodes }: { nodes: ClusterNode[] }): JSX.Element {
  const usage = useView<Record<string, Amounts>>({ view: "nodeUsage" }).data;
  return (
    <Panel title="Nodes" note={nodes.length > MAX_NODES && <a href={href("/objects/nodes")}>All {nodes.length}</a>}>
      <ul class="rows">
        {nodes.slice(0, MAX_NODES).map(({ name, ready, cordoned, pods, allocatable }) => (
          <li key={name} class="node">
            <Dot state={ready ? "ready" : "failing"} />
            <div>
              <a href={objectHref({ resource: "nodes", namespace: "", name })}>{name}</a>
              <p class="muted small">
                {[!ready && "Not ready", cordoned && "Cordoned", count(pods, "pod")].filter(Boolean).join(" · ")}
              </p>
            </div>
            <Meter label="CPU" used={usage?.[name]?.cpu} total={allocatable.cpu} format={cores} />
            <Meter label="Memory" used={usage?.[name]?.memory} total={allocatable.memory} format={bytes} />
          </li>
        ))}
        {nodes.length === 0 && <li class="muted">No nodes to show.</li>}
      </ul>
    </Panel>
  );
}

function ServerList({ servers, hasQuorum, verdict }: Servers): JSX.Element {
  return (
    <Panel
      title="Servers"
      note={<Badge tone={hasQuorum ? "ready" : "failing"}>{hasQuorum ? "Quorum" : "No quorum"}</Badge>}
    >
      <ul class="rows">
        {servers.map(({ name, version, state, healthy }) => (
          <li key={name} class="server">
            <Dot state={healthy ? "ready" : "failing"} />
            <div>
              {name} <span class="muted small">{version}</span>
            </div>
            <Badge>{state}</Badge>
          </li>
        ))}
        <li class="muted verdict">{verdict}</li>
      </ul>
    </Panel>
  );
}

function BackupList(): JSX.Element | null {
  const data = useView<Backups>({ view: "backups" }).data;
  if (!data) return null;
  return (
    <Panel title="Backups" note={data.failures.length > 0 && <Badge tone="failing">Failing</Badge>}>
      <ul class="rows">
        {[...data.failures, ...data.backups].map((line) => (
          <li key={line} class="backup">
            {line}
          </li>
        ))}
      </ul>
    </Panel>
  );
}

export function Overview({ servers }: { servers?: Servers }): JSX.Element {
  const loaded = useView<Summary>({ view: "overview", namespace: useNamespace() });
  const certificates = useView<Certificate[]>({ view: "certificates" }).data ?? [];
  const expiring = certificates.filter((certificate) => daysLeft(certificate) < EXPIRY_WARNING_DAYS);
  return (
    <Page title="Overview">
      {servers && !servers.hasQuorum && <ServerList {...servers} />}
      {show(loaded, (summary) => (
        <>
          <Problems summary={summary} expiring={expiring} />
          <Tiles summary={summary} />
          <div class="halves">
            <div>
              <Nodes nodes={summary.nodes} />
              {servers?.hasQuorum && <ServerList {...servers} />}
              <BackupList />
            </div>
            <Panel title="Recent warnings">
              <Events events={summary.warnings} withObject />
            </Panel>
          </div>
          <Unreadable resources={summary.unreadable} />
        </>
      ))}
    </Page>
  );
}
