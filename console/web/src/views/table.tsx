// The live table of one kind.

import type { JSX } from "preact";
import { useMemo, useRef } from "preact/hooks";
import { useFold } from "../api";
import { useCluster, useNamespace } from "../cluster";
import { count, heading, plural } from "../format";
import { objectHref, param, setParams } from "../router";
import type { Health } from "../types";
import { Age, Dot, Empty, Page, SearchBox, searchFilter, show } from "../ui/basics";
import { useVisibleRange } from "../ui/virtual";

type Row = {
  namespace: string;
  name: string;
  created: number | null;
  labels: string;
  health: Health;
  cells: string[];
};
type Change = { columns: string[]; reset: boolean; put: Row[]; removed: string[] };
type Table = { columns: string[]; rows: Map<string, Row> };
type Column = { name: string; value: (row: Row) => string };

/** As in table.css. */
const ROW_PIXELS = 37;
const MAX_COLUMN_CHARS = 60;
const WITH_LOGS = [
  "pods",
  "deployments.apps",
  "statefulsets.apps",
  "daemonsets.apps",
  "replicasets.apps",
  "jobs.batch",
];
const collator = new Intl.Collator("en", { numeric: true });

function key({ namespace, name }: Row): string {
  return `${namespace}/${name}`;
}

function apply(table: Table | undefined, { columns, reset, put, removed }: Change): Table {
  const rows = reset || !table ? new Map<string, Row>() : table.rows;
  for (const row of put) rows.set(key(row), row);
  for (const gone of removed) rows.delete(gone);
  return { columns, rows };
}

/** `sort` is a column's name, with `-` before it for descending order. By default, failing objects come first. */
function comparator(columns: Column[], sort: string): (one: Row, other: Row) => number {
  const [name, sign] = sort.startsWith("-") ? [sort.slice(1), -1] : [sort, 1];
  const value = columns.find((column) => column.name === name)?.value;
  const byName = (one: Row, other: Row): number =>
    collator.compare(one.namespace, other.namespace) || collator.compare(one.name, other.name);
  if (name === "AGE") return (one, other) => sign * ((other.created ?? 0) - (one.created ?? 0)) || byName(one, other);
  if (value) return (one, other) => sign * collator.compare(value(one), value(other)) || byName(one, other);
  return (one, other) => Number(other.health === "failing") - Number(one.health === "failing") || byName(one, other);
}

function Head({ name, sort, chars }: { name: string; sort: string; chars: number }): JSX.Element {
  const order = { [name]: "ascending", [`-${name}`]: "descending" }[sort] as "ascending" | "descending" | undefined;
  return (
    <th aria-sort={order} style={{ width: `calc(${chars * 0.95}ch + ${name === "NAME" ? 38 : 22}px)` }}>
      <button type="button" class="plain" onClick={() => setParams({ sort: sort === name ? `-${name}` : name })}>
        {heading(name)}
      </button>
    </th>
  );
}

type RowsProps = { resource: string; columns: Column[]; rows: Row[]; widths: number[]; sort: string };

function Rows({ resource, columns, rows, widths, sort }: RowsProps): JSX.Element {
  const scroller = useRef<HTMLDivElement>(null);
  const [start, end] = useVisibleRange(scroller, ROW_PIXELS, rows.length);
  const hasLogs = WITH_LOGS.includes(resource);
  return (
    <div class="panel scroller" ref={scroller}>
      <table class="objects" aria-rowcount={rows.length + 1}>
        <thead>
          <tr>
            {columns.map(({ name }, at) => (
              <Head key={name} name={name} sort={sort} chars={widths[at] ?? 0} />
            ))}
            <Head name="AGE" sort={sort} chars={3} />
            {hasLogs && <th class="links" aria-label="Links" />}
          </tr>
        </thead>
        <tbody>
          <tr class="spacer" style={{ height: `${start * ROW_PIXELS}px` }} />
          {rows.slice(start, end).map((row) => (
            <tr key={key(row)} class={row.health}>
              <td title={row.name}>
                {row.health && <Dot state={row.health} />}
                <a class="stop" href={objectHref({ resource, namespace: row.namespace, name: row.name })}>
                  {row.name}
                </a>
              </td>
              {columns.slice(1).map(({ name, value }) => (
                <td key={name} title={value(row)}>
                  {value(row)}
                </td>
              ))}
              <td>
                <Age time={row.created} />
              </td>
              {hasLogs && (
                <td class="links">
                  <a href={objectHref({ resource, namespace: row.namespace, name: row.name }, { tab: "logs" })}>Logs</a>
                </td>
              )}
            </tr>
          ))}
          <tr class="spacer" style={{ height: `${(rows.length - end) * ROW_PIXELS}px` }} />
        </tbody>
      </table>
    </div>
  );
}

type ContentProps = { resource: string; table: Table; withNamespace: boolean };

function Content({ resource, table, withNamespace }: ContentProps): JSX.Element {
  const sort = param("sort") || (resource.startsWith("events") ? "AGE" : "");
  const { columns, sorted, widths } = useMemo(() => {
    const columns: Column[] = [
      { name: "NAME", value: (row) => row.name },
      ...(withNamespace ? [{ name: "NAMESPACE", value: (row: Row) => row.namespace }] : []),
      ...table.columns.map((name, at) => ({ name, value: (row: Row) => row.cells[at] ?? "" })),
    ];
    const sorted = [...table.rows.values()].sort(comparator(columns, sort));
    // The widths come from all rows, so that they do not change while scrolling.
    const width = ({ name, value }: Column): number =>
      sorted.reduce((most, row) => Math.max(most, value(row).length), name.length);
    return { columns, sorted, widths: columns.map((column) => Math.min(MAX_COLUMN_CHARS, width(column))) };
  }, [table, withNamespace, sort]);
  const matches = searchFilter();
  const rows = param("q")
    ? sorted.filter((row) => matches(`${key(row)} ${row.cells.join(" ")} ${row.labels}`))
    : sorted;
  if (sorted.length === 0) return <Empty title="There are none">New ones appear here as they are created.</Empty>;
  if (rows.length === 0)
    return <Empty title="Nothing matches the search">It looks at names, columns and labels.</Empty>;
  return (
    <>
      <Rows resource={resource} columns={columns} rows={rows} widths={widths} sort={sort} />
      <output class="muted small">
        {rows.length < sorted.length && `${rows.length} of `}
        {count(sorted.length, "object")}
      </output>
    </>
  );
}

export function TableView({ resource }: { resource: string }): JSX.Element {
  const kind = useCluster().kinds.find((known) => known.resource === resource);
  const namespace = useNamespace();
  const loaded = useFold({ view: "table", list: { resource, namespace } }, apply);
  return (
    <Page title={kind ? plural(kind.kind) : resource} fill tools={<SearchBox label="Search" />}>
      {show(loaded, (table) => (
        <Content resource={resource} table={table} withNamespace={Boolean(kind?.namespaced) && !namespace} />
      ))}
    </Page>
  );
}
