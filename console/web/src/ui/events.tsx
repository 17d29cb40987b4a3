import type { JSX } from "preact";
import type { ClusterEvent } from "../types";
import { Age, Badge, ObjectLink } from "./basics";

export function Events({ events, withObject }: { events: ClusterEvent[]; withObject?: boolean }): JSX.Element {
  if (events.length === 0) return <p class="inset muted">None in the last hour.</p>;
  return (
    <ul class="rows">
      {events.map(({ object, warning, reason, message, count, time }, at) => (
        <li key={at} class="event">
          <div>
            <Badge tone={warning ? "starting" : ""}>{reason}</Badge>{" "}
            {withObject && (
              <ObjectLink to={object}>
                {object.kind} {object.name}
              </ObjectLink>
            )}
            <p class="muted">{message}</p>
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
