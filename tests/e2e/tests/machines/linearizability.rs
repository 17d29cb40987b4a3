//! Records what REST and gRPC clients see while the lab's servers are killed, paused and
//! partitioned, and checks that history. Each phase lasts until the clients have seen its effect.

use std::collections::BTreeMap;
use std::io::Write;

use super::lab::{Lab, SERVERS};
use crate::history::check::{Anomaly, Kind, check};
use crate::history::record::Recorder;
use crate::history::{History, Operation, Protocol, Request, Response};

/// Acknowledged writes after each fault, and during it if a majority is left.
const WRITES_PER_PHASE: usize = 30;
const ROLES: [&str; 3] = ["LEADER", "OTHER", "THIRD"];

/// Commands of the lab, in which `ROLES` stand for servers.
#[derive(PartialEq)]
struct Fault {
    begin: &'static [&'static str],
    end: &'static [&'static str],
    /// The servers on which reads must fail.
    unavailable: &'static [&'static str],
}

const KILL_LEADER: Fault =
    Fault { begin: &["kill LEADER"], end: &["start LEADER"], unavailable: &["LEADER"] };
const PAUSE_LEADER: Fault =
    Fault { begin: &["pause LEADER"], end: &["resume LEADER"], unavailable: &["LEADER"] };
const ISOLATE_LEADER: Fault = Fault {
    begin: &["partition LEADER OTHER", "partition LEADER THIRD"],
    end: &["heal"],
    unavailable: &["LEADER"],
};

#[test]
fn clients_see_one_history_when_the_leader_fails() {
    run(&[ISOLATE_LEADER, PAUSE_LEADER, KILL_LEADER], 1);
}

fn run(faults: &[Fault], rounds: usize) {
    let lab = Lab::new();
    lab.run(&["up", "3", "2"]);
    lab.is_whole();
    let recorder = Recorder::start(&lab.kubeconfig());
    wait_until_healthy(&recorder);
    let mut stale_list = None;
    for fault in faults.iter().cycle().take(rounds * faults.len()) {
        stale_list = inject(&lab, &recorder, fault).or(stale_list);
        wait_until_healthy(&recorder);
    }
    let mut history = recorder.finish();
    let summary = check(&history).unwrap_or_else(|anomaly| report(&history, &anomaly));
    let expired = history.watches.iter().filter(|watch| watch.endpoint.is_none()).count();
    eprintln!("{} operations, {expired} expired watches, {summary:?}", history.operations.len());
    assert!(summary.unacknowledged > 0, "no write with an unknown outcome took effect");
    assert_coverage(&history, Protocol::Rest);
    assert_coverage(&history, Protocol::Grpc);

    // The checker must reject a real stale response if it is presented as a consistent one.
    let stale_list = stale_list.expect("a fault isolates the leader");
    history.operations.push(Operation { request: Request::List, ..stale_list });
    let anomaly = check(&history).expect_err("the isolated server's list is stale");
    assert_eq!(anomaly.kind, Kind::StaleRead, "{}", anomaly.detail);
    eprintln!("rejected as expected: {}", anomaly.detail);
}

/// If the fault isolates the leader, returns a list from that server's outdated cache.
fn inject(lab: &Lab, recorder: &Recorder, fault: &Fault) -> Option<Operation> {
    let leader = lab.leader();
    let leader = SERVERS.iter().position(|server| *server == leader).expect("a server");
    let server_of = |word: &str| {
        ROLES.iter().position(|role| *role == word).map(|at| (leader + at) % SERVERS.len())
    };
    let execute = |commands: &[&str]| {
        for command in commands {
            let words = command.split(' ');
            let args: Vec<_> =
                words.map(|word| server_of(word).map_or(word, |at| SERVERS[at])).collect();
            eprintln!("{:.1?}: {}", recorder.now(), args.join(" "));
            lab.run(&args);
        }
    };
    execute(fault.begin);
    let since = recorder.now();
    if fault.unavailable.len() < SERVERS.len() {
        let what = "writes during the fault";
        recorder.wait(what, since, WRITES_PER_PHASE, Operation::is_acknowledged_write);
    }
    for role in fault.unavailable {
        recorder.wait(&format!("a failed read on {role}"), since, 1, |op| {
            let is_read = matches!(op.request, Request::Get(_) | Request::List);
            is_read && op.is_unknown() && Some(op.endpoint.server) == server_of(role)
        });
    }
    let stale = (*fault == ISOLATE_LEADER).then(|| recorder.call(leader, || Request::CachedList));
    execute(fault.end);
    stale
}

fn wait_until_healthy(recorder: &Recorder) {
    let since = recorder.now();
    recorder.wait("writes", since, WRITES_PER_PHASE, Operation::is_acknowledged_write);
    for endpoint in recorder.endpoints() {
        let is_write = |op: &Operation| op.endpoint == endpoint && op.is_acknowledged_write();
        recorder.wait(&format!("a write on {endpoint:?}"), since, 1, is_write);
    }
}

/// A history in which little succeeded would pass the check too.
fn assert_coverage(history: &History, protocol: Protocol) {
    use Request::*;
    use Response::*;
    let mut counts = BTreeMap::<&str, usize>::new();
    for op in history.operations.iter().filter(|op| op.endpoint.protocol == protocol) {
        let pair = (op.request, &op.response);
        for (name, matches) in [
            ("get", matches!(pair, (Get(_), Found(_)))),
            ("list", matches!(pair, (List, Pages(_)))),
            ("cached list", matches!(pair, (CachedList, Pages(_)))),
            ("paginated list", matches!(pair, (_, Pages(pages)) if pages.len() > 1)),
            ("create", matches!(pair, (Create(..), Written(_)))),
            ("patch", matches!(pair, (Patch(..), Written(_)))),
            ("update", matches!(pair, (Update(..), Written(_)))),
            ("delete", op.response == Deleted),
            ("not found", op.response == NotFound),
            ("already exists", op.response == AlreadyExists),
            ("conflict", op.response == Conflict),
            ("unknown", op.is_unknown()),
        ] {
            *counts.entry(name).or_default() += usize::from(matches);
        }
    }
    let first = history.watches.iter().map(|watch| watch.from).min();
    let resumed = (history.watches.iter())
        .filter(|watch| watch.endpoint.is_some_and(|endpoint| endpoint.protocol == protocol))
        .filter(|watch| Some(watch.from) > first && !watch.events.is_empty());
    counts.insert("resumed watch", resumed.clone().count());
    counts.insert("watch event", resumed.map(|watch| watch.events.len()).sum());
    eprintln!("{protocol:?}: {counts:?}");
    assert!(counts.values().all(|count| *count > 0), "{protocol:?} lacks a case: {counts:?}");
}

/// Keeps the history in a file, because a run cannot be replayed.
fn report(history: &History, anomaly: &Anomaly) -> ! {
    let file = tempfile::NamedTempFile::with_prefix("skiff-history-").expect("a file");
    let (mut file, path) = file.keep().expect("keeps the file");
    let operations = history.operations.iter().map(|op| format!("{op:?}\n"));
    let watches = history.watches.iter().map(|watch| format!("{watch:?}\n"));
    file.write_all(operations.chain(watches).collect::<String>().as_bytes()).expect("writes");
    panic!("{:?}: {}\nThe history is in {}", anomaly.kind, anomaly.detail, path.display());
}

mod release_check {
    use super::*;

    const FAULTS: [Fault; 10] = [
        ISOLATE_LEADER,
        PAUSE_LEADER,
        KILL_LEADER,
        Fault { begin: &["pause OTHER"], end: &["resume OTHER"], unavailable: &["OTHER"] },
        Fault { begin: &["kill OTHER"], end: &["start OTHER"], unavailable: &["OTHER"] },
        Fault {
            begin: &["partition OTHER LEADER", "partition OTHER THIRD"],
            end: &["heal"],
            unavailable: &["OTHER"],
        },
        Fault { begin: &["partition LEADER OTHER"], end: &["heal"], unavailable: &[] },
        Fault {
            begin: &["deafen LEADER OTHER", "deafen LEADER THIRD"],
            end: &["heal"],
            unavailable: &["LEADER"],
        },
        Fault {
            begin: &["pause OTHER", "pause THIRD"],
            end: &["resume OTHER", "resume THIRD"],
            unavailable: &ROLES,
        },
        Fault {
            begin: &["kill LEADER", "kill OTHER", "kill THIRD"],
            end: &["start THIRD", "start OTHER", "start LEADER"],
            unavailable: &ROLES,
        },
    ];

    #[test]
    #[ignore = "long: run ./dev test --release-checks"]
    fn clients_see_one_history_under_every_fault() {
        run(&FAULTS, 3);
    }
}
