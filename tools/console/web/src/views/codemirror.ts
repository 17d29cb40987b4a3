// The YAML editor. It is a separate download, because only editing needs it.

import { defaultKeymap, history, historyKeymap } from "@codemirror/commands";
import { yaml, yamlLanguage } from "@codemirror/lang-yaml";
import { HighlightStyle, syntaxHighlighting } from "@codemirror/language";
import { StateEffect, StateField } from "@codemirror/state";
import { Decoration, type DecorationSet, EditorView, keymap, lineNumbers } from "@codemirror/view";
import { tags } from "@lezer/highlight";
import type { Problem } from "../types";

/** The server's error for one document, whose `yaml` has the same line numbers as the whole text. */
export type Rejection = { problem: Problem; yaml: string };
export type CodeEditor = { mark: (rejection?: Rejection) => void; destroy: () => void };
type Node = ReturnType<typeof yamlLanguage.parser.parse>["topNode"];

const style = HighlightStyle.define([
  { tag: tags.propertyName, class: "key" },
  { tag: tags.string, color: "var(--ready)" },
  { tag: [tags.comment, tags.punctuation, tags.meta], class: "muted" },
]);

const setMarks = StateEffect.define<DecorationSet>();
const marks = StateField.define<DecorationSet>({
  create: () => Decoration.none,
  update: (old, { effects, changes }) => effects.find((effect) => effect.is(setMarks))?.value ?? old.map(changes),
  provide: (field) => EditorView.decorations.from(field),
});

/** The offset of each field, with a path such as `spec.ports.0.name.`. */
function* fields(text: string, node: Node, parent: string): Generator<[path: string, offset: number]> {
  let index = 0;
  for (let child = node.firstChild; child; child = child.nextSibling) {
    const key = child.getChild("Key");
    let path = parent;
    if (key) path += `${text.slice(key.from, key.to).replace(/["']/g, "")}.`;
    else if (child.name === "Item") path += `${index++}.`;
    if (path !== parent) yield [path, child.from];
    yield* fields(text, child, path);
  }
}

/** The lines that an error is about. A missing field is reported at its parent. */
function locate({ problem: { message, details }, yaml }: Rejection): [line: number, message: string][] {
  const syntax = /^invalid YAML.*?line (\d+)(?:,? column \d+)?:? ?(.*)/s.exec(message);
  if (syntax) return [[Number(syntax[1]), syntax[2]?.split("\n")[0] || message]];
  const all = [...fields(yaml, yamlLanguage.parser.parse(yaml).topNode, "")];
  // Decoding errors have no causes. That for a wrong type also leaves out the indexes.
  const named = [
    ...message.matchAll(/unknown field "(.+?)"|cannot unmarshal .+? field \w*\.(\S+) of type \S+|no (kind) .*/g),
  ];
  const causes = details?.causes ?? named.map(([message, ...field]) => ({ field: field.join(""), message }));
  return causes.flatMap(({ field = "", message }) => {
    const wanted = `${field.replace(/\[(.*?)\]/g, ".$1")}.`;
    const alike = all.filter(([path]) => path.replace(/\.\d+(?=\.)/g, "") === wanted);
    const found = alike.length === 1 ? alike[0] : all.findLast(([path]) => wanted.startsWith(path));
    return found
      ? [[yaml.slice(0, found[1]).split("\n").length, message.includes(field) ? message : `${field}: ${message}`]]
      : [];
  });
}

export function openEditor(parent: HTMLElement, doc: string, onChange: (text: string) => void): CodeEditor {
  const extensions = [
    ...[yaml(), syntaxHighlighting(style), lineNumbers(), history(), marks],
    keymap.of([...defaultKeymap, ...historyKeymap]),
    EditorView.contentAttributes.of({ "aria-label": "YAML" }),
    EditorView.updateListener.of(({ docChanged, state }) => docChanged && onChange(state.doc.toString())),
  ];
  const view = new EditorView({ parent, doc, extensions });
  view.focus();
  const mark = (rejection?: Rejection): void => {
    const { doc } = view.state;
    const lines = (rejection ? locate(rejection) : []).map(([line, message]) =>
      Decoration.line({ attributes: { "data-error": message } }).range(doc.line(Math.min(line || 1, doc.lines)).from),
    );
    const scroll = lines.slice(0, 1).map(({ from }) => EditorView.scrollIntoView(from, { y: "center" }));
    view.dispatch({ effects: [setMarks.of(Decoration.set(lines, true)), ...scroll] });
  };
  return { mark, destroy: () => view.destroy() };
}
