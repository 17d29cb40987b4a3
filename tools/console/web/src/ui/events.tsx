import type { JSX } from "preact";
import type { ClusterEvent } from "../types";
import { Age, Badge, ObjectLink } from "./basics";

type Props = { events: ClusterEvent[]; withObject?: boolean; unreadable?: string[] };

export function Events({ events, withObject, unreadable }: Props): JSX.Element {
  if (unreadable?.includes("events")) return <p class="inset muted">Unknown: you may not list events.</p>;
  if (events.length === 0) return <p class="inset muted">None in the last hour.</p>;
  return (
    <ul class="rows">
      {events.map(({ object, warning, reason, message, count, time }, at) => (
        <li key={at} class={warning ? "event warning" : "event"}>
          <div>
            <Badge tone={warning ? "starting" : ""}>
              {warning && "Warning: "}
              {reason}
            </Badge>{" "}
            {withObject && (
              <ObjectLink to={object} class="stop">
                {object.kind} {object.namespace && `${object.namespace}/`}
                {object.name}
              </ObjectLink>
            )}
            <p>{message}</p>
          </div>
          <span class="muted small nowrap">
            {count > 1 && `${count} times, last `}
            <Age time={time} /> ago
          </span>
        </li>
      ))}
    </ul>
  );
}
