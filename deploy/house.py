#!/usr/bin/env python3
"""Holds the walls of the house: the arrows between crates (the table in ARCHITECTURE.md), where
dependencies that touch the world may stand, which files are pure, that unsafe code says why it
is sound, that every declared dependency is used, that skiffctl stays portable, and whose code under which licence we build with (deny.toml's lists).

Reads `cargo metadata` and the sources; writes nothing."""

import itertools
import json
import pathlib
import re
import subprocess
import sys
import tomllib
from collections.abc import Iterator

ROOT = pathlib.Path(__file__).resolve().parent.parent

# Directories that contain crates.
GROUPS = {"lib", "tools", "tests"}
# Dependency -> the only crates that may have it.
CONFINED = {
    "sled": {"skiff-store"},
    "openraft": {"skiff-store"},
    "containerd-client": {"skiff-kubelet"},
    "netlink-sys": {"skiff-host"},
    "netlink-packet-core": {"skiff-host"},
    "netlink-packet-route": {"skiff-host"},
    "cni-plugin": {"skiff-cni"},
}
# Crates that must stay without async runtime.
SYNCHRONOUS = {"skiff-cel", "skiff-cni", "skiff-host", "skiff-kinds", "skiff-proto"}
# Files and folders of these names decide and touch nothing.
PURE = {"checks", "plan", "render", "table", "tracker", "matcher", "zone", "mvcc", "machine"}
# Whole crates that do.
PURE_CRATES = {"cel", "devices", "kinds", "proto"}
WORLD = re.compile(
    r"\btokio::|\basync fn\b|\.await\b|\bstd::fs\b|\bstd::process\b|\bstd::thread\b"
    r"|\b(Tcp|Udp|Unix)(Stream|Listener|Socket|Datagram)\b|\bInstant::now\b|\bSystemTime::now\b|\bnow_utc\b"
)
# An item under #[cfg(test)], as rustfmt writes it: one line, or up to the bracket that closes it at its own indentation.
FOR_TESTS = re.compile(r"^( *)#\[cfg\(test\)\]\n(?:\1(?:#\[|//).*\n)*(?:.*[;,}]$|(?s:.*?)^\1[})\]][;,]?$)", re.M)
# What generated code uses, by crate: it stands in no source file.
GENERATED = {("skiff-proto", "tonic-prost")}
# A call that opens a TCP connection, what its file must match for that, and what to use instead.
RAW_SOCKETS = [
    (r"\b(Tcp|Std)Stream::connect", "", "use skiff_kit::tcp::connect"),
    (r"\bTcpStream as\b(?! StdStream)", "", "keep the name TcpStream, so that this check sees its uses"),
    (r"\.connect\(&?\w[^,]*$|\.connect_timeout\(&", r"\bTcpSocket\b|Type::STREAM", "use skiff_kit::tcp::connect_socket"),
    (r"[.:](accept\(\)|poll_accept\(|incoming\(\))", r"\bTcpListener\b", "use skiff_kit::accept"),
    (r"\b(TcpIncoming|TcpListenerStream)\b|\.serve(_with_shutdown)?\(addr", "", "use skiff_kit::accept"),
    (r"\bHttpConnector::new|\.build_http\(", "", "use skiff_kit::http"),
    (
        r"\b(Endpoint|Channel)::(from_static|from_shared|try_from|new|builder)\(",
        r"(?s)\A(?=.*tonic::transport)(?!.*(\.tcp_keepalive\(|connect_with_connector|unix:))",
        "call tcp_keepalive with the constants of skiff_kit::tcp",
    ),
]
OWN_SOCKETS = {
    # The shared code.
    "lib/kit/src/accept.rs",
    "lib/kit/src/http/pool.rs",
    "lib/kit/src/tcp.rs",
    # The probe of `skiff trace`, which closes its connection at once.
    "proxy/src/diagnose/live/probe/mod.rs",
}
REGISTRY = "registry+"
# The other systems that skiffctl builds for, each with a pattern for the crates that do not work there.
LINUX_CRATES = r"netlink-.*|linux-raw-sys|inotify.*|procfs.*|libsystemd.*|cni-plugin|containerd-client"
CLIENT_TARGETS = {"aarch64-apple-darwin": LINUX_CRATES, "x86_64-pc-windows-msvc": LINUX_CRATES + r"|nix|signal-hook.*"}
CLIENT_CRATES = {"cel", "cli", "client", "console", "devices", "host", "inspect", "kinds", "kit", "proto"}
# Within those crates, these files are compiled only for some systems.
PLATFORM_FILES = re.compile(
    r"tools/cli/src/platform/unix\.rs|lib/kit/src/(bounded|clock/timerfd|dial|inotify|manifest_dir|memory|process_log)\.rs"
    r"|lib/host/src/(cgroup|disk|disk_usage|limits|mounts|netfilter|netlink|netns|nftables|program|reclaimable|rootless|source_address|rtnetlink/\w+|tree)\.rs"
)
UNIX_API = re.compile(r"\b(os::(unix|linux|fd)|signal::unix|nix::|libc::|Unix(Stream|Listener|Socket|Datagram))")
# The code that prints commands for its user. Servers cannot know a user's kubeconfig, so only their own directories count.
PRINTS_COMMANDS = re.compile(r"(tools/\w+|backup)/src/.*|tools/console/web/src/.*|skiff/src/(lib|command|run/simulate)\.rs")
SERVER_COMMANDS = re.compile(r"cluster/src/.*")
# Commands that act on no cluster, or that users type with their own flags.
WITHOUT_TARGET = re.compile(
    r"check|server|agent|store|console|options|kustomize|kubeconfig --merge|cluster (create|internal)|backup`"
)
# The words after a command that name another machine, or that make it the subject of a statement.
NOT_FOR_THIS_SHELL = re.compile(r"[^`]*(`|</code>) (on (a|the) (server|nodes?)|will not show|may still show|can restore|has finished|says)\b")
# Other text that looks like a command, by file.
NOT_COMMANDS = {
    "cluster/src/manifests/prune.rs": "skiff status",  # A server's log.
    "tools/admin/src/registries.rs": "skiff image pull",  # A server's log.
    "tools/admin/src/snapshot.rs": 'skiff {}"',  # A version.
    "tools/admin/src/token.rs": "skiff {role} --server",  # The join command, for another machine.
    "tools/cli/src/command_line.rs": '{} {}", program()',  # Names the command that is running.
    "tools/cli/src/resources.rs": "{program} get pod",  # An example of the syntax.
    "tools/cli/src/verbs/apply.rs": "{program} ",  # Names the verbs.
    "tools/cli/src/verbs/certificate.rs": "kubectl certificate",  # Stored, as kubectl does.
    "tools/cli/src/verbs/describe.rs": "{} api-resources",  # The usage errors are kubectl's.
    "tools/cli/src/verbs/edit.rs": "{} create again",
    "tools/cli/src/verbs/explain.rs": "{} api-resources",
    "tools/cli/src/verbs/get/mod.rs": "{program} api-resources",
    "tools/inspect/src/advice.rs": "skiff image prune",  # For the node.
    "tools/inspect/src/errors.rs": "skiff cert rotate-ca`:",  # A past event.
    "tools/local/src/demo/objects.rs": "skiff demo`, so",  # A past event.
}


def in_crate(path: pathlib.Path) -> tuple[str, ...]:
    """The parts of a path, from its crate's directory on."""
    parts = path.relative_to(ROOT).parts
    return parts[1:] if parts[0] in GROUPS else parts


def metadata(*flags):
    command = ["cargo", "metadata", "--format-version", "1", "--locked", *flags]
    return json.loads(subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE).stdout)


def drawn():
    """Rows of the table: | `crate` | `crate`, `crate` | ..."""
    text = (ROOT / "ARCHITECTURE.md").read_text()
    section = text.split("## Dependencies", 1)[1].split("\n## ", 1)[0]
    rows = re.findall(r"^\|\s*`([a-z0-9-]+)`\s*\|([^|]*)\|", section, re.M)
    return {name: set(re.findall(r"`([a-z0-9-]+)`", uses)) for name, uses in rows}


def arrows(packages):
    ours, table = {p["name"] for p in packages}, drawn()
    for package in packages:
        name = package["name"]
        short = name.removeprefix("skiff-")
        if short not in table:
            yield f"{name} is not in the dependency table in ARCHITECTURE.md"
            continue
        for dependency in package["dependencies"]:
            wanted = dependency["name"]
            # Tests may look at more than the crate may.
            if wanted in ours and dependency["kind"] is None and wanted.removeprefix("skiff-") not in table[short]:
                yield f"{name} -> {wanted} is not an allowed dependency"
            if wanted in CONFINED and name not in CONFINED[wanted]:
                yield f"{name} -> {wanted}: only {', '.join(sorted(CONFINED[wanted]))} may depend on it"
            if wanted == "tokio" and dependency["kind"] is None and name in SYNCHRONOUS:
                yield f"{name} -> tokio: this crate is synchronous"


def library_dependencies(packages: list[dict]) -> Iterator[str]:
    """A crate in lib/ depends on no component except proto and client."""
    groups = {p["name"]: pathlib.Path(p["manifest_path"]).relative_to(ROOT).parts[0] for p in packages}
    for package in packages:
        for dependency in package["dependencies"]:
            is_allowed = groups.get(dependency["name"], "lib") in {"lib", "proto", "client"} or dependency["kind"] == "dev"
            if groups[package["name"]] == "lib" and not is_allowed:
                yield f"{package['name']} -> {dependency['name']}: a library may use no component except proto and client"


def code(path):
    """The lines of a file without comments and without what is compiled for tests alone."""
    text = FOR_TESTS.sub(lambda item: "\n" * item.group(0).count("\n"), path.read_text())
    return [(n, re.sub(r"//.*", "", line)) for n, line in enumerate(text.splitlines(), 1)]


def layers(crate):
    """The layer of each module of a crate, from the table in its README. 0 is the top."""
    section = (ROOT / crate / "README.md").read_text().split("## Modules", 1)[1].split("\n## ", 1)[0]
    rows = re.findall(r"^\|\s*(`[^|]*)\|", section, re.M)
    return {name: layer for layer, row in enumerate(rows) for name in re.findall(r"`(\w+)`", row)}


def imports(path):
    """The top-level modules that a file names through `crate::`."""
    text = " ".join(line for _, line in code(path))
    for one, group in re.findall(r"\bcrate::(?:(\w+)|\{([^;]*)\};)", text):
        while "{" in group:
            group = re.sub(r"\{[^{}]*\}", "", group)
        yield from [one] if one else re.findall(r"(?:^|,)\s*(\w+)", group)


def is_test_module(path: pathlib.Path) -> bool:
    """Whether the file is declared under #[cfg(test)]."""
    parents = [path.with_name("mod.rs"), path.with_name("lib.rs"), path.parent.with_suffix(".rs")]
    return any(parent.is_file() and f"#[cfg(test)]\nmod {path.stem};" in parent.read_text() for parent in parents)


def layering(crate):
    source, layer = ROOT / crate / "src", layers(crate)
    for path in source.rglob("*.rs"):
        module = path.relative_to(source).parts[0].removesuffix(".rs")
        if module in ("lib", "main") or path.stem == "tests" or is_test_module(path):
            continue
        if module not in layer:
            yield f"{crate}/README.md: the table of modules lacks `{module}`"
            continue
        for used in set(imports(path)) - {module}:
            if layer.get(used, -1) <= layer[module]:
                yield f"{path.relative_to(ROOT)}: `{used}` is not below `{module}` in {crate}/README.md"


def scattered_types(crate: str, exempt: str) -> list[str]:
    """Types that have an `impl` in more than four files of their top-level module."""
    source = ROOT / crate / "src"
    files: dict[tuple[str, str], set[pathlib.Path]] = {}
    for path in source.rglob("*.rs"):
        module = path.relative_to(source).parts[0].removesuffix(".rs")
        for name in re.findall(r"^impl(?:<.*?>)? (?:.* for )?(\w+)", path.read_text(), re.M):
            files.setdefault((module, name), set()).add(path)
    return [
        f"{crate}: {module}::{name} has an impl in {len(paths)} files"
        for (module, name), paths in files.items()
        if len(paths) > 4 and module != exempt
    ]


def is_pure(path):
    parts = in_crate(path)
    named = path.stem in PURE or not PURE.isdisjoint(parts[:-1]) or parts[:3] == ("kubelet", "src", "pod")
    is_test = "tests" in (*parts, path.stem)
    return "src" in parts and not is_test and (parts[0] in PURE_CRATES or named)


def purity(sources):
    for path in filter(is_pure, sources):
        for number, line in code(path):
            if found := WORLD.search(line):
                yield f"{path.relative_to(ROOT)}:{number}: a pure file uses {found.group(0)}"


def unsafety(sources):
    for path in sources:
        lines = path.read_text().splitlines()
        for number, line in enumerate(lines, 1):
            said = "SAFETY" in "\n".join(lines[max(0, number - 5) : number])
            if re.search(r"\bunsafe (\{|impl\b)", line) and not said:
                yield f"{path.relative_to(ROOT)}:{number}: unsafe code without a SAFETY comment"


def recursive_deletes(sources: list[pathlib.Path]) -> Iterator[str]:
    """The standard library's function crosses mounts."""
    for path in sources:
        name, parts = path.relative_to(ROOT), in_crate(path)
        if parts[1] == "src" and parts[0] not in {"e2e", "sim"} and path.stem not in {"tests", "fuzz"}:
            for number, line in code(path):
                if "remove_dir_all" in line:
                    yield f"{name}:{number}: use skiff_host::tree::remove instead of remove_dir_all"


def raw_sockets(sources: list[pathlib.Path]) -> Iterator[str]:
    """A TCP connection without keepalive stays open forever if its peer vanishes."""
    for path in sources:
        name, parts = path.relative_to(ROOT).as_posix(), in_crate(path)
        is_product = parts[1] == "src" and parts[0] not in {"e2e", "sim"} and path.stem not in {"tests", "fuzz"}
        if not is_product or name in OWN_SOCKETS or is_test_module(path):
            continue
        lines = code(path)
        text = "\n".join(line for _, line in lines)
        for number, line in lines:
            for call, context, remedy in RAW_SOCKETS:
                if re.search(call, line) and re.search(context, text):
                    yield f"{name}:{number}: a TCP connection needs keepalive: {remedy}"


def prose(sources: list[pathlib.Path]) -> Iterator[str]:
    """A decision that depends on the wording of a message breaks when the wording changes."""
    subject = r"\b(?:message|error|why|cause|fault|fix|to_string\(\))(?:\(\))?"
    comparison = r'(?:\.(?:contains|starts_with|ends_with)\(&?(?:format!\()?| [=!]= )"[^"]*\w \w'
    for path in sources:
        parts = in_crate(path)
        is_product = parts[1] == "src" and parts[0] not in {"e2e", "sim", "support"} and path.stem not in {"tests", "fuzz"}
        is_table = path.stem == "phrases" or "phrases" in parts
        if not is_product or is_table or "tests" in parts or "testing" in parts or is_test_module(path):
            continue
        for number, line in code(path):
            if re.search(subject + comparison, line):
                where = f"{path.relative_to(ROOT)}:{number}"
                yield f"{where}: decides on the text of a message: use a typed value, or name the phrase and its program"


def verbs() -> str:
    """A pattern for what follows the program's name in a command: a subcommand, a flag or a placeholder."""
    names = []
    for file, enum in [("tools/cli/src/lib.rs", "Verb"), ("skiff/src/command.rs", "Command")]:
        variants = (ROOT / file).read_text().split(f"pub enum {enum} {{", 1)[1].split("\n}", 1)[0]
        names += re.findall(r"^    (\w+)\(", variants, re.M)
    subcommands = "|".join(re.sub(r"\B(?=[A-Z])", "-", name).lower() for name in names)
    return rf"(?:{subcommands})(?![\w-])|--?\w|\$?\{{"


def commands_as_text(name: str, text: str, verb: str) -> Iterator[re.Match]:
    """The places in the code of a file where a command is written out."""
    program = r"(?<![\w/.-])(?<!\ba )(?<!\b[Tt]he )(?:skiff|skiffctl|kubectl|\{program\})"
    start = rf"{program}(?:\{{\w*\}})? (?={verb})"
    # With the program's name as an argument.
    start += rf"|\{{\}} (?=(?:{verb})[^;]*?\bprogram\(\))|\bhelm (?=install|upgrade|uninstall|rollback|list|status|get|history)"
    # Without the program's name.
    start += rf"|\b(?:[Ss]ee|[Rr]un|[Uu]se|[Tt]ry|with) `(?![{{$-])(?={verb})"
    for found in re.finditer(start, text):
        rest = re.sub(r"\\\n\s*", "", text[found.end() : found.end() + 200])
        is_listed = name in NOT_COMMANDS and text.startswith(NOT_COMMANDS[name], found.start())
        if not (is_listed or WITHOUT_TARGET.match(rest) or NOT_FOR_THIS_SHELL.match(rest)):
            yield found


def printed_commands(sources: list[pathlib.Path]) -> Iterator[str]:
    """A command that is written as text loses the cluster or the directory that its user chose."""
    all_verbs = verbs()
    for path in [*sources, *(ROOT / "tools/console/web/src").rglob("*.ts*")]:
        name = str(path.relative_to(ROOT))
        verb = all_verbs if PRINTS_COMMANDS.fullmatch(name) else "cleanup" if SERVER_COMMANDS.fullmatch(name) else None
        if not verb or path.stem.endswith("tests") or "/help/" in name:
            continue
        source = FOR_TESTS.sub(lambda item: "\n" * item.group(0).count("\n"), path.read_text())
        text = re.sub(r"^ *(//|/?\*).*", "", source, flags=re.M)
        # A string may continue on the next line, also after the program's name.
        text = re.sub(r"(skiff|kubectl) \\\n *(.*)", r"\1 \2\\\n", text)
        for found in commands_as_text(name, text, verb):
            number = text.count("\n", 0, found.start()) + 1
            yield f"{name}:{number}: build this command with skiff_command, so that it keeps its target: see lib/command/README.md"


def unused(packages):
    for package in packages:
        folder = pathlib.Path(package["manifest_path"]).parent
        text = "\n".join(p.read_text() for p in sorted(folder.rglob("*.rs")))
        for dependency in package["dependencies"]:
            name = (dependency["rename"] or dependency["name"]).replace("-", "_")
            if (package["name"], dependency["name"]) not in GENERATED and not re.search(rf"\b{name}\b", text):
                yield f"{package['name']}: {dependency['name']} is declared and not used"


def client_dependencies():
    """`cargo tree` resolves features as a build of skiff-cli alone does, which `cargo metadata` cannot."""
    for target, unavailable in CLIENT_TARGETS.items():
        flags = f"--locked -p skiff-cli --target {target} --edges normal,no-proc-macro --prefix none".split()
        tree = subprocess.run(["cargo", "tree", *flags], cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True)
        for name in {line.split()[0] for line in tree.stdout.splitlines()}:
            if re.fullmatch(unavailable, name):
                yield f"skiff-cli depends on {name}, which does not work on {target}: make it a target-specific dependency"


def client_sources(sources):
    for path in sources:
        name, parts = path.relative_to(ROOT), in_crate(path)
        is_built = parts[0] in CLIENT_CRATES and parts[1] == "src" and not path.stem.endswith("tests")
        if not is_built or PLATFORM_FILES.fullmatch(str(name)):
            continue
        for (_, above), (number, line) in itertools.pairwise([(0, ""), *code(path)]):
            if (found := UNIX_API.search(line)) and above.strip() != "#[cfg(unix)]":
                yield f"{name}:{number}: {found.group(0)} does not build for Windows: see tools/cli/src/platform"


def permitted(licence, allowed):
    """Whether an SPDX expression can be met by the allowed ones."""
    text = licence.replace("/", " OR ")
    tokens = re.findall(r"\(|\)|\bAND\b|\bOR\b|[^()\s]+(?: WITH [^()\s]+)?", text)
    words = {"(": "(", ")": ")", "AND": "and", "OR": "or"}
    # Only the five words above reach `eval`; everything else has become True or False.
    return eval(" ".join(words.get(t) or str(t in allowed) for t in tokens))  # noqa: S307


def origin():
    rules = tomllib.loads((ROOT / "deny.toml").read_text())
    allowed, banned = set(rules["licenses"]["allow"]), set(rules["bans"]["deny"])
    for target in rules["graph"]["targets"]:
        found = metadata("--filter-platform", target)
        for package in found["packages"]:
            label = f"{package['name']} {package['version']}"
            if package["name"] in banned:
                yield f"{label}: banned by deny.toml"
            if package["source"] is None and not package["manifest_path"].startswith(str(ROOT)):
                yield f"{label}: comes from outside the tree"
            if package["source"] is not None and not package["source"].startswith(REGISTRY):
                yield f"{label}: comes from {package['source']}"
            if not permitted(package["license"] or "none", allowed):
                yield f"{label}: licence {package['license']} is not in deny.toml"


TEST_LINK = r"\[`(\w+)`\]\((\S+?\.rs)\)"


def linked_tests(page: str) -> Iterator[str]:
    """Each test that the page links to exists in the linked file."""
    for name, file in re.findall(TEST_LINK, (ROOT / page).read_text()):
        path = (ROOT / page).parent / file
        text = path.read_text() if path.is_file() else ""
        if not re.search(rf"#\[(tokio::)?test\b.*\s+(#\[.*\s+)*(async )?fn {name}\(", text):
            yield f"{page}: {file} has no test `{name}`"


def shared_resources() -> Iterator[str]:
    """Each bound on what namespaces share links to a test."""
    page = "docs/limits.md"
    yield from linked_tests(page)
    for rows in re.findall(r"(?m)\| Tests \|\n\|[-|]+\n((?:\|.*\n)+)", (ROOT / page).read_text()):
        for row in rows.splitlines():
            if not re.search(TEST_LINK, row):
                yield f"{page}: the row \"{row.split('|')[1].strip()}\" links to no test"


def main():
    packages = metadata("--no-deps")["packages"]
    sources = [p for package in packages for p in sorted(pathlib.Path(package["manifest_path"]).parent.rglob("*.rs"))]
    faults = {*arrows(packages), *purity(sources), *unsafety(sources), *unused(packages), *origin()}
    faults |= {*layering("tools/inspect"), *layering("apiserver"), *layering("cluster"), *layering("controllers"), *layering("ingress")}
    faults |= {*layering("skiff"), *layering("tools/admin"), *layering("tools/local"), *layering("lib/shim")}
    faults |= {*layering("proxy"), *layering("kubelet"), *scattered_types("kubelet", exempt="runtime")}
    for crate in ["backup", "cni", "dns", "lib/archive", "lib/registry", "lib/volume"]:
        faults |= {*layering(crate)}
    faults |= {*library_dependencies(packages)}
    faults |= {*printed_commands(sources)}
    faults |= {*client_dependencies(), *client_sources(sources), *recursive_deletes(sources)}
    faults |= {*raw_sockets(sources), *prose(sources)}
    faults |= {*linked_tests("SECURITY.md"), *shared_resources()}
    for fault in sorted(faults):
        print(f"architecture: {fault}", file=sys.stderr)
    if faults:
        sys.exit(1)
    pure = sum(map(is_pure, sources))
    print(f"architecture: {len(packages)} crates match ARCHITECTURE.md; {pure} pure files; every dependency used and allowed")


if __name__ == "__main__":
    main()
