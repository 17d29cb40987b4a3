// All events, newest first.

import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { param } from "../router";
import { Empty, Page, SearchBox, searchFilter, show, Toggle } from "../ui/basics";
import { Events } from "../ui/events";
import { useTable } from "./table";

const PAGE_EVENTS = 100;

export function EventTable(): JSX.Element {
  const loaded = useTable("events");
  const [limit, setLimit] = useState(PAGE_EVENTS);
  const [matches, onlyWarnings] = [searchFilter(), param("warnings")];
  // A name ends in a timestamp, which orders the events of one second.
  const stamp = ({ name }: { name: string }): string => name.slice(name.lastIndexOf("."));
  const events = [...(loaded.data?.rows.values() ?? [])]
    .sort((one, other) => (other.event?.time ?? 0) - (one.event?.time ?? 0) || (stamp(one) < stamp(other) ? 1 : -1))
    .flatMap(({ event }) => event ?? [])
    .filter(({ warning }) => warning || !onlyWarnings)
    .filter(({ object: { kind, namespace, name }, reason, message }) =>
      matches(`${kind} ${namespace}/${name} ${reason} ${message}`),
    );
  return (
    <Page
      title="Events"
      tools={
        <>
          <Toggle name="warnings" label="Warnings only" />
          <SearchBox label="Search" />
        </>
      }
    >
      {show(loaded, () =>
        events.length === 0 ? (
          <Empty title="No events match" />
        ) : (
          <div class="panel">
            <Events events={events.slice(0, limit)} withObject />
          </div>
        ),
      )}
      {events.length > limit && (
        <button type="button" onClick={() => setLimit(limit + PAGE_EVENTS)}>
          Show older events
        </button>
      )}
    </Page>
  );
}
