//! What the loss of a machine costs: requests to a Service go on by every machine, and writes by whichever server answers,
//! while one dies, hangs, is cut off or loses its power. Prints the table that README.md has. The tests run the quick
//! rows; `SKIFF_FAULTS=all` runs all of them, and `SKIFF_FAULTS=leader` the first one twenty times.

use std::time::Duration;

use skiff_e2e::load::{Asked, Load, Page, Report};

use super::lab::{HOSTS, Lab, SERVERS};

/// As long as a machine is away, hangs or is cut off.
const AWAY: Duration = Duration::from_secs(5);
/// Enough to see that writes go on.
const AFTERWARDS: usize = 20;

/// What is done to the lab, and undone again; `LEADER` and `OTHER` are two servers.
struct Fault {
    name: &'static str,
    begin: &'static [&'static str],
    end: &'static [&'static str],
    /// Also in `./dev test`.
    is_quick: bool,
}

const fn fault(
    name: &'static str,
    begin: &'static [&'static str],
    end: &'static [&'static str],
) -> Fault {
    Fault { name, begin, end, is_quick: false }
}

const FAULTS: [Fault; 14] = [
    Fault {
        is_quick: true,
        ..fault("kill -9 of the leading server", &["kill LEADER"], &["start LEADER"])
    },
    fault("kill -9 of another server", &["kill OTHER"], &["start OTHER"]),
    fault("kill -9 of an agent", &["kill agent-1"], &["start agent-1"]),
    fault("SIGSTOP of the leading server", &["pause LEADER"], &["resume LEADER"]),
    fault("SIGSTOP of an agent", &["pause agent-1"], &["resume agent-1"]),
    Fault {
        is_quick: true,
        ..fault(
            "the leading server is cut off from the others",
            &["partition LEADER OTHER", "partition LEADER THIRD"],
            &["heal"],
        )
    },
    fault("two servers do not hear each other", &["partition LEADER OTHER"], &["heal"]),
    fault(
        "the leading server hears nothing, and is heard",
        &["deafen LEADER OTHER", "deafen LEADER THIRD"],
        &["heal"],
    ),
    fault("the leading server loses its power, and boots", &["reboot LEADER"], &[]),
    fault("another server loses its power", &["reboot OTHER"], &[]),
    fault("the third server loses its power", &["reboot THIRD"], &[]),
    Fault { is_quick: true, ..fault("an agent loses its power", &["reboot agent-1"], &[]) },
    fault("the other agent loses its power", &["reboot agent-2"], &[]),
    fault("all five lose it at once", &["reboot server-1 server-2 server-3 agent-1 agent-2"], &[]),
];

fn chosen() -> Vec<&'static Fault> {
    const LEADER_DIES: usize = 20;
    match std::env::var("SKIFF_FAULTS").unwrap_or_default().as_str() {
        "all" => FAULTS.iter().collect(),
        "leader" => vec![&FAULTS[0]; LEADER_DIES],
        _ => FAULTS.iter().filter(|fault| fault.is_quick).collect(),
    }
}

/// Runs them one after the other, each on a lab that is whole.
pub fn table(lab: &Lab) {
    eprintln!("| | requests | failed | writes | lost | longest without a write |");
    eprintln!("|---|---|---|---|---|---|");
    for (at, fault) in chosen().into_iter().enumerate() {
        lab.is_whole();
        HOSTS.iter().for_each(|(_, address)| lab.demo_answers(address));
        let (report, faulty) = run(lab, fault, &format!("fault-{at}"));
        let Asked { requests, failed, why } = report.asked_but(&faulty);
        let (name, lost) = (fault.name, report.lost(&lab.kubeconfig()));
        let (writes, gap) = (report.written.acknowledged.len(), report.written.longest_gap);
        let gap = format!("{:.1} s", gap.as_secs_f64());
        eprintln!("| {name} | {requests} | {failed} | {writes} | {} | {gap} | {why}", lost.len());
        assert!(lost.is_empty(), "{name}: lost {lost:?}");
        // What the kernel does goes on without skiff.
        let goes_on = fault.begin[0].starts_with("kill") || fault.begin[0].starts_with("pause");
        assert!(!goes_on || failed == 0, "{name}: {failed} of {requests}: {why}");
    }
}

/// What clients saw, and the machines that had no power: nobody expects an answer of those.
fn run(lab: &Lab, fault: &Fault, name: &str) -> (Report, Vec<&'static str>) {
    let leader = lab.leader();
    let mut others = SERVERS.into_iter().filter(|server| *server != leader);
    let (other, third) = (others.next().expect("three"), others.next().expect("three"));
    let command = |text: &str| {
        let text = text.replace("LEADER", leader).replace("OTHER", other).replace("THIRD", third);
        lab.run(&text.split(' ').collect::<Vec<_>>());
        text
    };
    let load = Load::start(&pages(lab), &lab.kubeconfig(), name);
    let begun: Vec<String> = fault.begin.iter().map(|text| command(text)).collect();
    std::thread::sleep(AWAY);
    fault.end.iter().for_each(|text| drop(command(text)));
    load.wait_writes(AFTERWARDS);
    let without_power = begun.iter().filter(|text| text.starts_with("reboot"));
    let without_power: String = without_power.cloned().collect();
    let faulty = HOSTS.iter().map(|(host, _)| *host).filter(|host| without_power.contains(host));
    (load.finish(), faulty.collect())
}

/// The demo's node port on every machine.
fn pages(lab: &Lab) -> Vec<Page> {
    let page = |(host, address): &(&str, &str)| lab.page(host, address, 30080);
    HOSTS.iter().map(page).collect()
}
