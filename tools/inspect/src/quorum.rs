//! The state of a cluster's servers and of their quorum. Pure.

use skiff_proto::grpc::join::Server;
use skiff_proto::grpc::join::server::Problem;

use crate::local::LocalCluster;

const QUORUM_LOST: &str = "Quorum is lost: writes fail and reads may be stale. Running pods and their traffic are not affected.";

/// The server's role, and its problem if it has one.
pub fn state(server: &Server) -> String {
    let role = match server {
        Server { answers: false, .. } => "unreachable",
        Server { leads: true, .. } => "leader",
        Server { witness: true, .. } => "witness",
        Server { votes: true, .. } => "follower",
        _ => "learner",
    };
    let problem = match server.problem() {
        Problem::Unspecified => return role.to_owned(),
        Problem::OtherCluster => return "other cluster".to_owned(),
        Problem::OtherMember => return "other member".to_owned(),
        Problem::DataDiffers => "data differs",
        Problem::DiskFull => "disk full",
        Problem::DiskStalled => "disk stalled",
        Problem::Reverted => "reverted",
        Problem::Behind => "behind",
    };
    format!("{role}, {problem}")
}

/// True if it responded and no problem was found, not even one that this release does not know.
pub fn is_healthy(server: &Server) -> bool {
    server.answers && server.problem == 0
}

/// True if the member itself responded, and not another at its address.
fn is_present(server: &Server) -> bool {
    server.answers && !matches!(server.problem(), Problem::OtherCluster | Problem::OtherMember)
}

/// How many more voters satisfy `counts` than a majority needs.
fn surplus(servers: &[Server], counts: fn(&Server) -> bool) -> Option<usize> {
    let voters = servers.iter().filter(|server| server.votes);
    let counted = voters.clone().filter(|server| counts(server)).count();
    counted.checked_sub(voters.count() / 2 + 1)
}

/// True if a majority of the voters responded and has a leader.
pub fn has_quorum(servers: &[Server]) -> bool {
    surplus(servers, is_present).is_some() && servers.iter().any(|server| server.leads)
}

pub fn data_differs(servers: &[Server]) -> bool {
    servers.iter().any(|server| server.problem() == Problem::DataDiffers)
}

/// How many failures the cluster tolerates, then each problem and what was not checked, one per line.
pub fn verdict(servers: &[Server]) -> String {
    let problems = servers.iter().filter_map(|server| advice(server, servers));
    let lines = [tolerance(servers)].into_iter().chain(problems).chain(not_checked(servers));
    lines.collect::<Vec<_>>().join("\n")
}

/// The verdict for a local cluster, whose servers have no hosts or services of their own.
pub fn local_verdict(servers: &[Server], local: &LocalCluster) -> String {
    if surplus(servers, is_present).is_none() {
        return format!("{QUORUM_LOST}\n{}", local.heal());
    }
    let is_complete = servers.iter().all(|server| server.answers) && has_quorum(servers);
    if is_complete { verdict(servers) } else { format!("{}\n{}", verdict(servers), local.heal()) }
}

fn name(server: &Server) -> &str {
    if server.name.is_empty() { &server.address } else { &server.name }
}

fn names(servers: &[Server], select: impl Fn(&Server) -> bool) -> String {
    let selected = servers.iter().filter(|server| select(server));
    selected.map(name).collect::<Vec<_>>().join(", ")
}

fn tolerance(servers: &[Server]) -> String {
    let down = names(servers, |server| server.votes && !is_present(server));
    if surplus(servers, is_present).is_none() {
        return format!(
            "{QUORUM_LOST}\nStart {down}. If they are permanently lost, take a snapshot on the remaining server, and \
             restart it once with this flag besides its others (in /etc/skiff/service.env, if it is a service):\n  \
             skiff server --force-new-cluster\nThis discards any writes that only the \
             lost servers had."
        );
    }
    if !has_quorum(servers) {
        let remedy = match down.as_str() {
            "" => {
                "If this lasts, check that the servers can reach each other's peer URLs".to_owned()
            }
            down => format!("Start {down}"),
        };
        return format!(
            "The servers have no leader: writes fail and reads may be stale. {remedy}."
        );
    }
    let impaired =
        names(servers, |server| server.votes && is_present(server) && !is_healthy(server));
    let remedies = [("start", down), ("fix", impaired)].into_iter();
    let remedies = remedies.filter(|(_, names)| !names.is_empty());
    let remedies: Vec<_> = remedies.map(|(verb, names)| format!("{verb} {names}")).collect();
    match surplus(servers, is_healthy).unwrap_or(0) {
        0 if servers.len() == 1 => {
            "Single server: the API is unavailable while it is down.".to_owned()
        }
        0 if remedies.is_empty() => {
            "The cluster cannot tolerate a server failure: add a server or a witness.".to_owned()
        }
        0 => format!(
            "The cluster cannot tolerate another server failure: {}.",
            remedies.join(" and ")
        ),
        1 => "The cluster can tolerate 1 server failure.".to_owned(),
        spare => format!("The cluster can tolerate {spare} server failures."),
    }
}

fn advice(server: &Server, servers: &[Server]) -> Option<String> {
    let name = name(server);
    let remove = format!("remove it ({})", skiff_command::client("", "delete node").arg(name));
    let rejoin =
        format!("{remove}, move store and tls out of its data directory, and join it again");
    let agrees = |other: &Server| {
        other.compared && !other.witness && other.problem() != Problem::DataDiffers
    };
    Some(match server.problem() {
        Problem::Unspecified => return None,
        Problem::OtherCluster => format!(
            "{name} belongs to another cluster, as after a restore or a recovery. If this cluster is \
             the one to keep, {rejoin}."
        ),
        Problem::OtherMember => {
            format!("Another member responds at the address of {name}. Start {name}, or {remove}.")
        }
        Problem::DataDiffers if servers.iter().any(agrees) => {
            format!("The data of {name} differs from that of the other servers. Stop it, {rejoin}.")
        }
        Problem::DataDiffers => format!(
            "The data of {name} differs from another server's, and no majority shows which is right. \
             Save a snapshot on each. If {name} is the wrong one, {rejoin}."
        ),
        Problem::DiskFull => format!("The disk of {name} is full. Free some space on it."),
        Problem::DiskStalled => {
            format!(
                "The disk of {name} does not complete writes. Check its load and the kernel's log."
            )
        }
        Problem::Reverted => format!(
            "{name} may have lost writes, as after a revert to a VM snapshot. It votes again when it \
             has caught up with a leader, or when all servers run."
        ),
        // A learner is expected to be behind, and does not count yet.
        Problem::Behind if !server.votes => return None,
        Problem::Behind => format!(
            "{name} is behind the other servers. If this lasts, check its log and its network, or {rejoin}."
        ),
    })
}

fn not_checked(servers: &[Server]) -> Vec<String> {
    // Without a leader, the verdict claims nothing that needs these checks.
    if !has_quorum(servers) {
        return Vec::new();
    }
    let unchecked = names(servers, |server| is_healthy(server) && !server.checked);
    let uncompared =
        names(servers, |server| is_healthy(server) && server.checked && !server.compared);
    let lines = [
        (
            "Not checked until all servers are upgraded: the identity, progress and data of",
            unchecked,
        ),
        ("Not compared with another server's: the data of", uncompared),
    ];
    let lines = lines.into_iter().filter(|(_, names)| !names.is_empty());
    lines.map(|(text, names)| format!("{text} {names}.")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first one leads.
    fn servers(answers: &[bool]) -> Vec<Server> {
        let server = |(at, answers): (usize, &bool)| Server {
            name: format!("s{}", at + 1),
            answers: *answers,
            votes: true,
            leads: at == 0,
            checked: *answers,
            compared: *answers,
            ..Server::default()
        };
        answers.iter().enumerate().map(server).collect()
    }

    #[test]
    fn who_may_be_lost_and_what_to_do_when_too_many_are() {
        let said = |answers: &[bool]| verdict(&servers(answers));
        assert_eq!(said(&[true; 5]), "The cluster can tolerate 2 server failures.");
        assert_eq!(said(&[true; 3]), "The cluster can tolerate 1 server failure.");
        assert_eq!(
            said(&[true, false, true]),
            "The cluster cannot tolerate another server failure: start s2."
        );
        assert_eq!(
            said(&[true, true]),
            "The cluster cannot tolerate a server failure: add a server or a witness."
        );
        assert!(said(&[true]).starts_with("Single server"));
        let lost = said(&[true, false, false]);
        assert!(
            lost.contains("Start s2, s3.") && lost.contains("skiff server --force-new-cluster")
        );
        let local = local_verdict(&servers(&[true, false, false]), &crate::local::fake::cluster());
        assert!(local.contains("skiff cluster heal") && !local.contains("service.env"), "{local}");
        assert!(!has_quorum(&servers(&[true, false])));
        let mut learner = servers(&[true, false]);
        learner[1].votes = false;
        assert!(has_quorum(&learner));
    }

    #[test]
    fn a_server_with_a_problem_does_not_count_and_is_named() {
        for problem in (1..).map_while(|number| Problem::try_from(number).ok()) {
            let mut servers = servers(&[true; 3]);
            servers[2].set_problem(problem);
            let verdict = verdict(&servers);
            let [tolerance, advice] = verdict.lines().collect::<Vec<_>>()[..] else {
                panic!("{verdict}")
            };
            assert!(tolerance.starts_with("The cluster cannot tolerate another"), "{verdict}");
            assert!(tolerance.contains("s3") && advice.contains("s3"), "{verdict}");
            assert!(has_quorum(&servers) && state(&servers[2]) != "follower");
        }
    }

    #[test]
    fn responses_alone_are_not_a_quorum() {
        let mut foreign = servers(&[true, true, false]);
        foreign[1].set_problem(Problem::OtherCluster);
        assert!(verdict(&foreign).starts_with("Quorum is lost") && !has_quorum(&foreign));
        let mut leaderless = servers(&[true; 3]);
        leaderless[0].leads = false;
        assert!(verdict(&leaderless).starts_with("The servers have no leader"));
    }

    #[test]
    fn says_what_was_not_checked() {
        let mut servers = servers(&[true; 3]);
        (servers[0].compared, servers[1].checked, servers[2].checked) = (false, false, false);
        let verdict = verdict(&servers);
        assert!(
            verdict.contains("progress and data of s2, s3.")
                && verdict.ends_with("the data of s1.")
        );
    }
}
