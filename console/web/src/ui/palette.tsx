// Jumps to a view, a kind or a namespace by typing its name.

import type { JSX } from "preact";
import { useState } from "preact/hooks";
import { useCluster } from "../cluster";
import { plural } from "../format";
import { href, navigate } from "../router";
import { Dialog } from "./dialog";

type Entry = { name: string; note: string; url: string; aliases: string[] };

const MAX_RESULTS = 9;

export function Palette({ onClose }: { onClose: () => void }): JSX.Element {
  const { kinds, namespaces } = useCluster();
  const [text, setText] = useState("");
  const [selected, setSelected] = useState(0);
  const view = (name: string, path: string): Entry => ({ name, note: "View", url: href(path), aliases: [] });
  const entries: Entry[] = [
    ...[view("Overview", "/"), view("Map", "/map"), view("Trace", "/trace")],
    ...kinds.map(({ kind, resource, shortNames }) => ({
      name: plural(kind),
      note: resource,
      url: href(`/objects/${resource}`),
      aliases: shortNames,
    })),
    ...(namespaces ?? []).map((ns) => ({ name: ns, note: "Namespace", url: href("/map", { ns }), aliases: [] })),
  ];
  const wanted = text.trim().toLowerCase();
  const rank = ({ name, aliases }: Entry): number =>
    aliases.includes(wanted) ? 0 : name.toLowerCase().indexOf(wanted) * 100 + 1 + (wanted ? name.length : 0);
  const matches = entries.filter(
    (entry) => entry.aliases.includes(wanted) || entry.name.toLowerCase().includes(wanted),
  );
  const results = matches.sort((one, other) => rank(one) - rank(other)).slice(0, MAX_RESULTS);
  const onKeyDown = (event: KeyboardEvent): void => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    const entry = results[selected];
    if (step) setSelected((selected + step + results.length) % Math.max(1, results.length));
    else if (event.key === "Enter" && entry) {
      navigate(entry.url);
      onClose();
    } else return;
    event.preventDefault();
  };
  const onInput = (event: Event): void => {
    setText((event.target as HTMLInputElement).value);
    setSelected(0);
  };
  return (
    <Dialog title="Go to" onClose={onClose}>
      <input
        aria-label="View, kind or namespace"
        placeholder="A view, a kind or a namespace"
        value={text}
        onInput={onInput}
        onKeyDown={onKeyDown}
      />
      <div class="palette">
        {results.map(({ name, note, url }, at) => (
          <a key={url} href={url} class={at === selected ? "selected" : ""} onClick={onClose}>
            {name} <span class="muted">{note}</span>
          </a>
        ))}
        {results.length === 0 && <p class="muted">Nothing has that name.</p>}
      </div>
      <p class="muted small">
        Anywhere: <kbd>g</kbd> opens this, <kbd>o</kbd> the overview, <kbd>m</kbd> the map, <kbd>t</kbd> the trace and{" "}
        <kbd>p</kbd> the pods. <kbd>/</kbd> searches, and <kbd>j</kbd> and <kbd>k</kbd> move between rows.
      </p>
    </Dialog>
  );
}
