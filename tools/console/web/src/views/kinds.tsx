// Every kind that the server has, by API group.

import type { JSX } from "preact";
import { useCluster } from "../cluster";
import { plural } from "../format";
import { href } from "../router";
import { Badge, Empty, Page, Panel, SearchBox, searchFilter } from "../ui/basics";

export function KindList(): JSX.Element {
  const matches = searchFilter();
  const kinds = useCluster().kinds.filter(({ resource, shortNames }) => matches(`${resource} ${shortNames.join(" ")}`));
  const groups = [...new Set(kinds.map((kind) => kind.group))].sort();
  return (
    <Page title="All kinds" tools={<SearchBox label="Search kinds" />}>
      {groups.length === 0 && <Empty title="No kind matches the search" />}
      <div class="groups">
        {groups.map((group) => (
          <Panel
            key={group}
            title={group || "core"}
            note={kinds.some((kind) => kind.group === group && kind.custom) && <Badge>custom</Badge>}
          >
            <div class="inset links">
              {kinds
                .filter((kind) => kind.group === group)
                .map(({ resource, kind }) => (
                  <a key={resource} class="stop" href={href(`/objects/${resource}`)}>
                    {plural(kind)}
                  </a>
                ))}
            </div>
          </Panel>
        ))}
      </div>
    </Page>
  );
}
