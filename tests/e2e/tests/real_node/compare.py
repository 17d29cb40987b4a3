"""Compares a skiff node with `recorded.txt`, or with `record` writes that file. See README.md."""

import os
import re
import sys
import time
from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path

from deploy.bench.host import ROOT, Figures, isolated, run
from deploy.bench.programs import program

from . import scenario
from .observer import Observer

RECORDED = Path(__file__).with_name("recorded.txt")
DIFFERENCES = Path(__file__).with_name("differences.txt")
# Upstream's kubelet measures volumes every one to two minutes.
UPSTREAM_SETTLE_SECONDS = 130
SETTLE_LIMIT_SECONDS = 90


def render(facts: Iterable[tuple[str, str]]) -> list[str]:
    subjects = defaultdict(list)
    for fact, subject in sorted(facts):
        subjects[fact].append(subject)
    return [f"{fact} @ {' '.join(names)}" for fact, names in subjects.items()]


def compile_rule(rule: str) -> re.Pattern[str]:
    wildcards = {"*": ".*", "<": "(?:", "|": "|", ">": ")"}
    sign = re.escape(rule[0]) if rule[0] in "-+" else "."
    return re.compile(sign + "".join(wildcards.get(letter) or re.escape(letter) for letter in rule[1:]) + "(?: @ .*)?")


def problems(observed: set[tuple[str, str]], deletion: bool) -> list[str]:
    """Considers either the facts and rules about the deleted pod, or all others."""
    lines = (line.rsplit(" @ ", 1) for line in RECORDED.read_text().splitlines() if line.startswith("deletion") == deletion)
    recorded = {(fact, subject) for fact, subjects in lines for subject in subjects.split()}
    rules = {line: compile_rule(line) for line in DIFFERENCES.read_text().splitlines()
             if line[:1] not in "#" and line.startswith("deletion", 2) == deletion}
    unexplained, stale = [], {rule for rule in rules if rule[0] != "?"}
    for fact, subject in recorded ^ observed:
        fact = f"{'-' if (fact, subject) in recorded else '+'} {fact}"
        matching = {rule for rule, pattern in rules.items() if pattern.fullmatch(f"{fact} @ {subject}")}
        stale -= matching
        unexplained += [] if matching else [(fact, subject)]
    return sorted(render(unexplained), key=lambda line: line[2:]) + [f"stale: {rule}" for rule in sorted(stale)]


def start(side: str) -> Observer:
    scenario.start_node(side)
    observer = Observer()
    scenario.run_pods()
    observer.find_pods()
    return observer


def record() -> Figures:
    observer = start("upstream")
    time.sleep(UPSTREAM_SETTLE_SECONDS)
    RECORDED.write_text("\n".join(render(observer.normalize(observer.running()) | set(observer.deletion()))) + "\n")
    return iter([])


def check() -> Figures:
    observer, deadline = start("skiff"), time.monotonic() + SETTLE_LIMIT_SECONDS
    # Rates and disk usage appear only after a first request.
    observer.get(10250, "/stats/summary")
    while True:
        is_last = time.monotonic() > deadline
        if not (found := problems(observer.normalize(observer.running()), deletion=False)) or is_last:
            break
        time.sleep(3)
    if found := found + problems(set(observer.deletion()), deletion=True):
        sys.exit("\n".join([*found, f"Only Kubernetes has the lines with -, and only skiff those with +. Fix skiff, or update {DIFFERENCES}"]))
    return iter([])


def main() -> None:
    recording = sys.argv[1:] == ["record"]
    for name in ("skiff", "kube-apiserver", "etcd") if recording else ("skiff",):
        program(name)
    if recording:
        os.environ["PATH"] = f"{Path(run(ROOT / 'deploy/programs.sh', 'containerd-2')).parent}:{os.environ['PATH']}"
    os.umask(0o022)
    sys.exit(isolated(record if recording else check) is None)
