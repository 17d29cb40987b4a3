//! The state of a cluster's servers and of their quorum. Pure.

use skiff_proto::grpc::join::Server;

pub fn state(server: &Server) -> &'static str {
    match server {
        Server { answers: false, .. } => "unreachable",
        Server { leads: true, .. } => "leader",
        Server { witness: true, .. } => "witness",
        Server { votes: true, .. } => "follower",
        _ => "learner",
    }
}

/// How many servers may be lost besides those that are. `None`: too many are.
pub fn spare(servers: &[Server]) -> Option<usize> {
    let voters = servers.iter().filter(|server| server.votes);
    let answering = voters.clone().filter(|server| server.answers).count();
    answering.checked_sub(voters.count() / 2 + 1)
}

pub fn verdict(servers: &[Server]) -> String {
    let silent = servers.iter().filter(|server| server.votes && !server.answers);
    let silent: Vec<&str> = silent.map(|server| server.name.as_str()).collect();
    let silent = silent.join(", ");
    match spare(servers) {
        None => format!(
            "Quorum is lost: writes fail and reads may be stale. Running pods and their traffic are not \
             affected.\nStart {silent}. If they are permanently lost, stop skiff on the remaining server and \
             restart it without them:\n  skiff server --force-new-cluster\nThis discards any writes that only the \
             lost servers had."
        ),
        Some(0) if silent.is_empty() && servers.len() == 1 => {
            "Single server: the API is unavailable while it is down.".to_owned()
        }
        Some(0) if silent.is_empty() => {
            "The cluster cannot tolerate a server failure: add a server or a witness.".to_owned()
        }
        Some(0) => format!("The cluster cannot tolerate another server failure: start {silent}."),
        Some(1) => "The cluster can tolerate 1 server failure.".to_owned(),
        Some(spare) => format!("The cluster can tolerate {spare} server failures."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn servers(answers: &[bool]) -> Vec<Server> {
        let server = |(at, answers): (usize, &bool)| Server {
            name: format!("s{}", at + 1),
            answers: *answers,
            votes: true,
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
        assert_eq!(spare(&servers(&[true, false])), None);
        let mut learner = servers(&[true, false]);
        learner[1].votes = false;
        assert_eq!(spare(&learner), Some(0));
    }
}
