#!/usr/bin/env python3
"""Prints a Rust file that uses the whole public API of skiff-client: client_api.py DIRECTORY

DIRECTORY has rustdoc's JSON output for skiff-client, skiff-proto and skiff-kit. The file compiles only as long as
programs that were written against that API compile. README.md describes how to record and test it."""

import json
import re
import sys
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

Json = dict[str, Any]

FORMAT_VERSION = 61
CRATES = ("skiff_client", "skiff_proto", "skiff_kit")
# Everything public in these modules is recorded, along with every type and trait that it names.
ROOTS = ("skiff_client::", "skiff_proto::resource::", "skiff_proto::status::reason::")
# Protobuf messages and enums may get more fields and values. The methods that prost generates for them are not recorded.
PROTOBUF = "skiff_proto::grpc::"
IGNORED_TRAITS = re.compile(r"prost::.*|core::.*::(Freeze|UnsafeUnpin|StructuralPartialEq|TrivialClone|(Ref)?UnwindSafe)")
# rustdoc names the module that defines a foreign item. If that module is private, add its public name here.
PUBLIC_MODULES = {
    r"(core|alloc)": "std",
    r"std::(future|io|iter|net|ops|str|task)::[a-z_:]+": r"std::\1",
    r"std::collections::(btree|hash)::(map|set)": r"std::collections::\1_\2",
    r"(base64|bytes|serde_json)::(decode|bytes|bytes_mut|error|map|value)": r"\1",
    r"futures_core": "futures_util",
    r"hyper::body::incoming": "hyper::body",
    r"rustls::client::client_conn": "rustls",
    r"serde_core": "serde",
    r"tokio::(io|net|time|sync::mpsc)::[a-z_:]+": r"tokio::\1",
    r"tokio_util::sync::cancellation_token": "tokio_util::sync",
    r"tonic::(request|status)": "tonic",
    r"tonic::transport::server::conn": "tonic::transport::server",
}


class UnsupportedError(Exception):
    """The API uses something that this script cannot record yet."""


def tagged(value: Json | str) -> tuple[str, Any]:
    """The variant and the content of a serialized Rust enum."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def angled(parts: Iterable[str]) -> str:
    text = ", ".join(parts)
    return f"<{text}>" if text else ""


def identifier(name: str) -> str:
    return f"r#{name}" if name in ("continue", "in", "match", "ref", "type") else name


@dataclass
class Item:
    crate: Json
    data: Json

    def children(self, ids: Iterable[int | None]) -> list["Item"]:
        return [Item(self.crate, self.crate["index"][str(id_)]) for id_ in ids if id_ is not None]

    def definition(self, id_: int) -> str:
        """The path at which an item is defined. Unlike its ID, it is the same in every crate's JSON."""
        return "::".join(self.crate["paths"][str(id_)]["path"])

    @property
    def is_exhaustive(self) -> bool:
        return "non_exhaustive" not in self.data["attrs"]


@dataclass
class Generics:
    params: list[str]
    predicates: list[str]

    def __add__(self, other: "Generics") -> "Generics":
        params = sorted(self.params + other.params, key=lambda param: not param.startswith("'"))
        return Generics(params, self.predicates + other.predicates)

    @property
    def names(self) -> list[str]:
        return [param.removeprefix("const ").split(":")[0] for param in self.params]

    @property
    def types(self) -> list[str]:
        return [param.split(":")[0] for param in self.params if not param.startswith(("'", "const "))]

    @property
    def where(self) -> str:
        return " where " + ", ".join(self.predicates) if self.predicates else ""

    def function(self, name: str, inputs: str, output: str, body: str) -> str:
        return f"fn {name}{angled(self.params)}({inputs}){output and ' -> ' + output}{self.where} {{ {body} }}"


class Api:
    """The public items of skiff's crates, by the path of their definition."""

    def __init__(self, directory: Path) -> None:
        self.items: dict[str, Item] = {}
        self.paths: dict[str, list[str]] = {}
        for name in CRATES:
            crate = json.loads((directory / f"{name}.json").read_text())
            if crate["format_version"] != FORMAT_VERSION:
                raise UnsupportedError(f"rustdoc's format {crate['format_version']}: use Rust 1.100, or adapt this script")
            root = Item(crate, crate["index"][str(crate["root"])])
            self.add_module(root, name)
        for paths in self.paths.values():
            paths.sort(key=lambda path: (path.count("::"), path))

    def add_module(self, module: Item, prefix: str) -> None:
        for item in module.children(module.data["inner"]["module"]["items"]):
            kind, inner = tagged(item.data["inner"])
            id_, name = (inner["id"], inner["name"]) if kind == "use" else (item.data["id"], item.data["name"])
            target = Item(item.crate, item.crate["index"].get(str(id_), {"inner": {}}))
            is_glob = kind == "use" and inner["is_glob"]
            if "module" in target.data["inner"]:
                self.add_module(target, prefix if is_glob else f"{prefix}::{name}")
            elif is_glob:
                raise UnsupportedError(f"the glob import of {inner['source']}")
            else:
                self.paths.setdefault(item.definition(id_), []).append(f"{prefix}::{name}")
                if target.data.get("crate_id") == 0:
                    self.items[item.definition(id_)] = target

    def public_path(self, definition: str) -> str:
        if definition.startswith(CRATES):
            return self.paths[definition][0]
        for private, public in PUBLIC_MODULES.items():
            definition = re.sub(f"^{private}(?=::)", public, definition)
        return definition


class Syntax:
    """Renders the types and bounds of one item as Rust, and collects the items that they name."""

    def __init__(self, api: Api, item: Item) -> None:
        self.api, self.item = api, item
        self.self_type = "Self"
        self.named: set[str] = set()

    def path(self, path: Json, constraints: Iterable[str] = ()) -> str:
        definition = self.item.definition(path["id"])
        self.named.add(definition)
        name = self.api.public_path(definition)
        kind, args = tagged(path["args"] or {"angle_bracketed": {"args": [], "constraints": []}})
        if kind == "parenthesized":
            return name + self.signature(args["inputs"], args["output"])
        bound = [f"{each['name']} = {self.argument(each['binding']['equality'])}" for each in args["constraints"]]
        return name + angled([*map(self.argument, args["args"]), *bound, *constraints])

    def argument(self, argument: Json) -> str:
        kind, value = tagged(argument)
        return self.type(value) if kind == "type" else str(value["expr"] if kind == "const" else value)

    def signature(self, inputs: Iterable[Json], output: Json | None) -> str:
        return f"({', '.join(map(self.type, inputs))})" + (f" -> {self.type(output)}" if output else "")

    def type(self, type_: Json) -> str:
        kind, value = tagged(type_)
        match kind:
            case "resolved_path":
                return self.path(value)
            case "generic" | "primitive":
                return {"Self": self.self_type, "never": "!"}.get(value, str(value))
            case "tuple":
                return f"({', '.join(map(self.type, value))}{',' * (len(value) == 1)})"
            case "slice":
                return f"[{self.type(value)}]"
            case "array":
                return f"[{self.type(value['type'])}; {value['len']}]"
            case "borrowed_ref":
                target = self.type(value["type"])
                target = f"({target})" if target.startswith(("dyn ", "impl ")) and " + " in target else target
                return f"&{value['lifetime'] + ' ' if value['lifetime'] else ''}{'mut ' * value['is_mutable']}{target}"
            case "impl_trait":
                return f"impl {self.bounds(value)}"
            case "dyn_trait":
                traits = [self.binder(each) + self.path(each["trait"]) for each in value["traits"]]
                return "dyn " + " + ".join(filter(None, [*traits, value["lifetime"]]))
            case "function_pointer":
                inputs = [input_ for _, input_ in value["sig"]["inputs"]]
                return f"{self.binder(value)}fn{self.signature(inputs, value['sig']['output'])}"
            case "qualified_path":
                trait = f" as {self.path(value['trait'])}" if value["trait"] and value["trait"]["path"] else ""
                return f"<{self.type(value['self_type'])}{trait}>::{value['name']}"
        raise UnsupportedError(f"the type {type_}")

    def binder(self, value: Json) -> str:
        lifetimes = angled(param["name"] for param in value["generic_params"])
        return lifetimes and f"for{lifetimes} "

    def bound(self, bound: Json) -> str:
        kind, value = tagged(bound)
        if kind == "trait_bound":
            return self.binder(value) + ("?" if value["modifier"] == "maybe" else "") + self.path(value["trait"])
        return str(value) if kind == "outlives" else f"use<{', '.join(tagged(each)[1] for each in value)}>"

    def bounds(self, bounds: list[Json]) -> str:
        return " + ".join(map(self.bound, bounds))

    def generics(self, generics: Json) -> Generics:
        result = Generics([], [])
        for param in generics["params"]:
            kind, value = tagged(param["kind"])
            if kind == "const":
                result.params.append(f"const {param['name']}: {self.type(value['type'])}")
            elif not value.get("is_synthetic"):
                bounds = self.bounds(value["bounds"]) if kind == "type" else " + ".join(value["outlives"])
                result.params.append(param["name"] + (bounds and f": {bounds}"))
        for kind, value in map(tagged, generics["where_predicates"]):
            if kind == "lifetime_predicate":
                result.predicates.append(f"{value['lifetime']}: {' + '.join(value['outlives'])}")
            else:
                result.predicates.append(f"{self.binder(value)}{self.type(value['type'])}: {self.bounds(value['bounds'])}")
        return result


class Checks:
    """The Rust code that uses one item in every way that a program can."""

    def __init__(self, api: Api, definition: str) -> None:
        self.item, self.paths = api.items[definition], api.paths[definition]
        self.path = self.paths[0]
        self.syntax = Syntax(api, self.item)
        self.is_protobuf = definition.startswith(PROTOBUF)

    def lines(self) -> Iterator[str]:
        kind, inner = tagged(self.item.data["inner"])
        if kind in ("struct", "enum", "type_alias"):
            yield from self.type(kind, inner)
            return
        yield from (f"use {path} as _;" for path in self.paths[1:])
        if kind == "function":
            yield from self.call(self.item, self.path, Generics([], []))
        elif kind == "trait":
            yield from self.trait(inner)
        elif kind == "constant":
            yield f"const _: {self.syntax.type(inner['type'])} = {self.path};"
        elif kind == "static":
            yield f"static VALUE: &{self.syntax.type(inner['type'])} = &{self.path};"
        else:
            raise UnsupportedError(f"the {kind} {self.path}")

    def type(self, kind: str, inner: Json) -> Iterator[str]:
        generics = self.syntax.generics(inner["generics"])
        own, *others = (path + angled(generics.names) for path in self.paths)
        self.syntax.self_type = own
        if kind == "type_alias":
            others.append(self.syntax.type(inner["type"]))
        for number, other in enumerate(others):
            yield generics.function(f"_same_type_{number}", f"value: *mut {other}", f"*mut {own}", "value")
        if kind == "struct":
            yield generics.function("_fields", f"value: {own}", "", f"match value {{ {self.arm(self.item, self.path)} }}")
        elif kind == "enum":
            arms = [self.arm(each, f"{self.path}::{each.data['name']}") for each in self.item.children(inner["variants"])]
            if self.is_protobuf or inner["has_stripped_variants"] or not self.item.is_exhaustive:
                arms.append("_ => {}")
            body = "".join(f"\n        {arm}" for arm in arms)
            yield generics.function("_variants", f"value: {own}", "", f"match value {{{body}\n    }}")
        yield from self.impls(self.item.children(inner.get("impls", [])))

    def arm(self, item: Item, path: str) -> str:
        """A match arm with the type of each public field. It has no `..` if a program can write a literal."""
        kind, value = tagged(tagged(item.data["inner"])[1]["kind"])
        if value is None:
            return f"{path}{'' if item.is_exhaustive else ' { .. }'} => {{}}"
        fields = item.children(value if kind == "tuple" else value["fields"])
        has_private = None in value if kind == "tuple" else value["has_stripped_fields"]
        if has_private and not fields:
            return "_ => {}"
        is_open = has_private or self.is_protobuf or not item.is_exhaustive
        names = [f"_{each.data['name']}" if kind == "tuple" else identifier(each.data["name"]) for each in fields]
        patterns = [f"{name[1:]}: {name}" for name in names] if kind == "tuple" else names
        types = [self.syntax.type(each.data["inner"]["struct_field"]) for each in fields]
        body = "".join(f" let _: {type_} = {name};" for name, type_ in zip(names, types, strict=True))
        return f"{path} {{ {', '.join(patterns + ['..'] * is_open)} }} => {{{body} }}"

    def impls(self, impls: list[Item]) -> Iterator[str]:
        traits: dict[tuple[str, str], tuple[Generics, list[str]]] = {}
        for impl in (each.data["inner"]["impl"] for each in impls):
            trait = impl["trait"]
            is_ignored = IGNORED_TRAITS.fullmatch(self.item.definition(trait["id"])) if trait else self.is_protobuf
            if is_ignored or impl["blanket_impl"] or impl["is_negative"]:
                continue
            own = self.syntax.self_type = self.syntax.type(impl["for"])
            generics, members = self.syntax.generics(impl["generics"]), self.item.children(impl["items"])
            if trait:
                types = {each.data["name"]: each.data["inner"].get("assoc_type") for each in members}
                constraints = [f"{name} = {self.syntax.type(type_['type'])}" for name, type_ in types.items() if type_]
                traits.setdefault((own, repr(generics)), (generics, []))[1].append(self.syntax.path(trait, constraints))
                continue
            for member in members:
                name = identifier(member.data["name"])
                if constant := member.data["inner"].get("assoc_const"):
                    yield generics.function(name, "", self.syntax.type(constant["type"]), f"<{own}>::{name}")
                else:
                    yield from self.call(member, f"<{own}>::{name}", generics)
        for (own, _), (generics, names) in traits.items():
            yield implements(own, generics, " + ".join(sorted(names)))

    def signature(self, function: Json) -> tuple[dict[str, str], str]:
        """The parameters' names and types, and the return type."""
        inputs, output = function["sig"]["inputs"], function["sig"]["output"]
        names = [name if name.isidentifier() and name != "_" else f"_{number}" for number, (name, _) in enumerate(inputs)]
        types = [self.syntax.type(type_) for _, type_ in inputs]
        return dict(zip(map(identifier, names), types, strict=True)), self.syntax.type(output) if output else ""

    def call(self, item: Item, path: str, outer: Generics) -> Iterator[str]:
        """A function with the released signature that calls the current one."""
        function, name = item.data["inner"]["function"], identifier(item.data["name"])
        own = self.syntax.generics(function["generics"])
        generics = outer + own
        inputs, output = self.signature(function)
        # Outside an impl, the result no longer borrows from `self` implicitly.
        elided = re.compile(r"&(?!')|'_\b")
        if elided.match(inputs.get("self", "")) and elided.search(output):
            generics += Generics(["'this"], [])
            inputs["self"] = "&'this " + inputs["self"][1:]
            output = elided.sub(lambda found: "&'this " if found[0] == "&" else "'this", output)
        inputs = {"this" if key == "self" else key: type_ for key, type_ in inputs.items()}
        explicit = angled(each for each in own.names if not each.startswith("'"))
        body = f"{path}{explicit and '::' + explicit}({', '.join(inputs)})"
        body = f"unsafe {{ {body} }}" if function["header"]["is_unsafe"] else body
        parameters = ", ".join(f"{key}: {type_}" for key, type_ in inputs.items())
        if not function["header"]["is_async"]:
            yield "const " * function["header"]["is_const"] + generics.function(name, parameters, output, body)
            return
        # Programs spawn these futures, so they must stay Send if their arguments are.
        future = f"impl Future<Output = {output or '()'}>"
        sendable = [f"{each}: Send + Sync" for each in generics.types]
        spawned = re.sub(r"\bimpl ", "impl Send + Sync + ", parameters)
        if sendable or spawned != parameters:
            yield generics.function(name, parameters, future, body)
            name += "_is_send"
        yield (generics + Generics([], sendable)).function(name, spawned, f"{future} + Send", body)

    def trait(self, inner: Json) -> Iterator[str]:
        members, impls = self.item.children(inner["items"]), self.item.children(inner["implementations"])
        if inner["generics"]["params"] or any("function" not in each.data["inner"] for each in members):
            raise UnsupportedError(f"the parameters, types or constants of the trait {self.path}")
        supertraits, any_type = self.syntax.bounds(inner["bounds"]), Generics([f"This: {self.path}"], [])
        if supertraits:
            yield implements("This", any_type, supertraits)
        if inner["is_dyn_compatible"]:
            yield f"fn _as_object(_: &dyn {self.path}) {{}}"
        self.syntax.self_type = "This"
        for member in members:
            yield from self.call(member, f"<This as {self.path}>::{identifier(member.data['name'])}", any_type)
        # skiff's own types record their impls themselves.
        targets = [each.data["inner"]["impl"]["for"] for each in impls]
        yield from self.impls([each for each, target in zip(impls, targets, strict=True) if not self.is_own(target)])
        if not any("generic" in each for each in targets):
            yield from self.implementation(members, supertraits)

    def is_own(self, type_: Json) -> bool:
        return "resolved_path" in type_ and self.item.definition(type_["resolved_path"]["id"]).startswith(CRATES)

    def implementation(self, members: list[Item], supertraits: str) -> Iterator[str]:
        """A program's own impl of a trait. It has only the required methods."""
        self.syntax.self_type = "Self"
        yield "struct Own<T>(T);"
        yield f"impl<T> {self.path} for Own<T> where Self: {supertraits} {{"
        for member in members:
            function = member.data["inner"]["function"]
            if not function["has_body"]:
                inputs, output = self.signature(function)
                parameters = ", ".join(f"{name}: {type_}" for name, type_ in inputs.items())
                generics = self.syntax.generics(function["generics"])
                method = generics.function(identifier(member.data["name"]), parameters, output, "loop {}")
                yield "    " + "async " * function["header"]["is_async"] + method
        yield "}"


def implements(type_: str, generics: Generics, traits: str) -> str:
    """Code that compiles only if the type implements the traits."""
    impl = f"impl{angled(generics.params)} Implements{angled(generics.names)} for {type_}{generics.where} {{}}"
    return f"const _: () = {{ trait Implements{angled(generics.params)}: {traits} {{}} {impl} }};"


def record(api: Api) -> Iterator[str]:
    pending = {definition for definition, paths in api.paths.items() if any(path.startswith(ROOTS) for path in paths)}
    blocks: dict[str, list[str]] = {}
    while pending:
        definition = pending.pop()
        if definition in api.items:
            checks = Checks(api, definition)
            blocks[definition] = list(checks.lines())
            pending |= {each for each in checks.syntax.named if each in api.items and each not in blocks}
        else:
            blocks[definition] = [f"use {path} as _;" for path in api.paths[definition]]
    yield "// Generated by tests/releases/client_api.py. An error in this file means that a change breaks programs that use"
    yield "// this release of skiff-client. Make the change compatible, and do not edit this file."
    for definition, lines in sorted(blocks.items()):
        yield f"\n// {definition}\nconst _: () = {{"
        yield from (f"    {line}" for line in lines)
        yield "};"


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit("usage: client_api.py DIRECTORY")
    try:
        print("\n".join(record(Api(Path(sys.argv[1])))))
    except UnsupportedError as error:
        sys.exit(f"client_api.py: cannot record {error}")
