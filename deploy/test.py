#!/usr/bin/env python3
"""Builds the workspace with its lints and runs every test program, two at a time.

    deploy/test.py                 everything
    deploy/test.py kubelet demo    the programs whose names contain one of the words
    deploy/test.py --list          their names

One pass of the compiler does both the lints and the code: clippy is a compiler that says more.
Programs that mostly wait (whole clusters, containers) run beside programs that mostly compute.
The output of a program is shown when it fails. A program that failed beside another one is run again alone:
what passes then is no fault of the code under test, but it is told as unsteady, with its output.
"""
import collections, json, os, re, signal, subprocess, sys, tempfile, textwrap, threading, time

LIMIT_S = 20 * 60  # of one program
SHOWN_BYTES = 200_000  # of a failed program's output, from its end
# ./dev up and ./dev down look at the whole machine: nothing else may run meanwhile.
ALONE = "updown"
# More failures than these have a cause that another run would not remove.
REPEATED = 3
WAITING = ("e2e", "kubelet", "ingress", "proxy", "dns", "skiff")
ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))


def build():
    """Compiles everything; gives the test programs as {name: (file, folder)}."""
    driver = subprocess.run("rustup which clippy-driver", shell=True, capture_output=True, text=True)
    os.environ["RUSTC_WORKSPACE_WRAPPER"] = driver.stdout.strip() or "clippy-driver"
    command = ["cargo", "build", "--workspace", "--all-targets"]
    if subprocess.run(command, cwd=ROOT).returncode != 0:
        sys.exit("test: the build failed, see above")
    # Cargo tells the warnings of what is built already once more.
    listed = subprocess.run([*command, "--quiet", "--message-format", "json"], cwd=ROOT, capture_output=True, text=True)
    programs, warnings = {}, 0
    for line in listed.stdout.splitlines():
        message = json.loads(line)
        if message["reason"] == "compiler-message" and message["manifest_path"].startswith(ROOT):
            warnings += 1
        if message["reason"] != "compiler-artifact" or not message.get("executable") or not message["profile"]["test"]:
            continue
        folder = os.path.dirname(message["manifest_path"])
        crate, kind, name = os.path.basename(folder), message["target"]["kind"][0], message["target"]["name"]
        programs[f"{crate}-{name}" if kind in ("test", "example") else f"{crate}-{kind}"] = (message["executable"], folder)
    if warnings:
        sys.exit("test: the lints have something to say, see the warnings above")
    programs[ALONE] = (os.path.join(ROOT, "e2e/updown.sh"), ROOT)
    return programs


class Run:
    """The programs that are still to run, and what came of the others."""

    def __init__(self, programs):
        waiting = sorted(name for name in programs if name.startswith(WAITING) and name != ALONE)
        computing = sorted(name for name in programs if not name.startswith(WAITING) and name != ALONE)
        # One lane takes from the left end, the other from the right one.
        self.queue = collections.deque(waiting + computing)
        self.programs, self.lock, self.begin = programs, threading.Lock(), time.monotonic()
        self.total, self.ended = len(programs), 0
        # By the program's name, of its last run: exit code, tests that passed and failed, output.
        self.results = {}

    def lane(self, take):
        while True:
            with self.lock:
                if not self.queue:
                    return
                name = take()
            self.one(name)

    def one(self, name):
        program, folder = self.programs[name]
        begin = time.monotonic()
        with tempfile.TemporaryFile() as output:
            process = subprocess.Popen(
                [program], cwd=folder, stdin=subprocess.DEVNULL, stdout=output, stderr=output,
                env=dict(os.environ, CARGO_MANIFEST_DIR=folder, SKIFF_PROFILE="debug"),
                start_new_session=True)
            try:
                code = process.wait(LIMIT_S)
            except subprocess.TimeoutExpired:
                os.killpg(process.pid, signal.SIGKILL)
                code = f"still running after {LIMIT_S} s"
            size = output.seek(0, os.SEEK_END)
            output.seek(max(0, size - SHOWN_BYTES))
            text = output.read().decode(errors="replace")
        results = re.findall(r"(\d+) passed[;,] (\d+) failed", text)
        passed, failed = (sum(int(r[i]) for r in results) for i in (0, 1))
        good = code == 0 and failed == 0
        with self.lock:
            self.ended += 1
            self.results[name] = (code, passed, 0 if good else max(failed, 1), text)
            verdict = "ok    " if good else "FAILED"
            took, since = time.monotonic() - begin, time.monotonic() - self.begin
            print(f"{since:5.0f} s  {self.ended:3}/{self.total}  {verdict} {name}  {passed} tests in {took:.1f} s", flush=True)
            if not good:
                # The whole output comes at the end, which may be many minutes away.
                for panic in re.findall(r"^thread .* panicked at .*\n.*", text, re.MULTILINE)[:3]:
                    print(textwrap.indent(panic[:600], " " * 9), flush=True)

    def failures(self):
        return {name: result for name, result in self.results.items() if result[2]}

    def repeat(self):
        """Runs alone what failed beside others; gives the first results of what passed then."""
        first = {name: result for name, result in self.failures().items() if name != ALONE}
        if len(first) > REPEATED:
            return {}
        for name in first:
            self.total += 1
            self.one(name)
        return {name: result for name, result in first.items() if name not in self.failures()}


def main():
    words = [a for a in sys.argv[1:] if not a.startswith("-")]
    programs = {n: p for n, p in build().items() if not words or any(w in n for w in words)}
    if "--list" in sys.argv:
        print("\n".join(sorted(programs)))
        return
    if not programs:
        sys.exit(f"test: no test program is called {' or '.join(words)}; deploy/test.py --list names them")
    run = Run(programs)
    lanes = [threading.Thread(target=run.lane, args=(take,)) for take in (run.queue.popleft, run.queue.pop)]
    for lane in lanes:
        lane.start()
    for lane in lanes:
        lane.join()
    if ALONE in programs:
        run.one(ALONE)
    unsteady, failures = run.repeat(), run.failures()
    for name, (code, _, _, text) in unsteady.items():
        print(f"\n==== {name} ended with {code} beside others, and passed alone; its first output:\n{text[-20_000:]}")
    for name, (code, _, _, text) in failures.items():
        print(f"\n==== {name} ended with {code}; its output:\n{text}")
    for name in unsteady:
        print(f"UNSTEADY {name}")
    for name, (code, _, count, _) in failures.items():
        print(f"FAILED {name} ({code}): {count} tests")
    passed, failed = (sum(result[i] for result in run.results.values()) for i in (1, 2))
    print(f"{passed} passed, {failed} failed")
    sys.exit(1 if failed else 0)


main()
