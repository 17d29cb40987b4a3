//! Whose a server's name is: one name, one key. Pure.

use serde::{Deserialize, Serialize};
use skiff_apiserver::join::{Newcomer, taken};
use skiff_proto::Status;
use skiff_store::Member;

/// The machine behind a name. Once its member is gone, the name is free.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// The hash of its public key.
    pub key: String,
    pub member: u64,
}

/// The members that make room for a machine which asks for a place: its own from a start that did not come to its end,
/// and one that was to be at its address and has never come up. `me` is the server that was asked.
pub fn before(
    members: &[Member],
    me: u64,
    known: Option<&Machine>,
    asked: &Newcomer<'_>,
) -> Result<Vec<u64>, Status> {
    let mut gone = Vec::new();
    for member in members {
        let named = member.node.name == asked.name;
        // A restored member can have the ID of the server that it replaced, under another name.
        let may_be_own = named || member.node.name.is_empty();
        let own = known.filter(|machine| may_be_own && machine.member == member.id);
        if own.is_some() || named {
            if member.id == me || own.is_none_or(|machine| machine.key != asked.key) {
                return Err(taken(asked.name));
            }
            gone.push(member.id);
        } else if member.node.peer_urls.iter().any(|url| url == asked.peer_url) {
            if !member.node.name.is_empty() {
                return Err(Status::bad_request(format!(
                    "server {} already uses {}: set a different address with --node-ip",
                    member.node.name, asked.peer_url
                )));
            }
            gone.push(member.id);
        }
    }
    Ok(gone)
}

#[cfg(test)]
mod tests {
    use super::*;
    use skiff_store::raft::types::MemberNode;

    fn member(id: u64, name: &str, address: u8) -> Member {
        let peer_urls = vec![format!("https://10.0.0.{address}:2380")];
        let (name, client_urls) = (name.to_owned(), Vec::new());
        let node = MemberNode { name, peer_urls, client_urls, promote: true };
        Member { id, node, is_learner: false }
    }

    /// What `key` gets that asks for `name` at 10.0.0.`address`; s2 is k2's, and the fourth member has never come up.
    fn asked(name: &str, key: &str, address: u8) -> Result<Vec<u64>, String> {
        let members =
            [member(1, "s1", 1), member(2, "s2", 2), member(3, "old", 3), member(4, "", 4)];
        let known = match name {
            "s1" => Some(Machine { key: "k1".into(), member: 1 }),
            "s2" => Some(Machine { key: "k2".into(), member: 2 }),
            "s4" => Some(Machine { key: "k4".into(), member: 4 }),
            "replaced" => Some(Machine { key: "k1".into(), member: 1 }),
            "s9" => Some(Machine { key: "k9".into(), member: 9 }),
            _ => None,
        };
        let peer_url = format!("https://10.0.0.{address}:2380");
        let newcomer = Newcomer { name, key, peer_url: &peer_url };
        before(&members, 1, known.as_ref(), &newcomer).map_err(|status| status.message)
    }

    #[test]
    fn a_name_is_one_machines() {
        assert_eq!(asked("s5", "k5", 5), Ok(vec![]));
        // Its own place, also at another address.
        assert_eq!(asked("s2", "k2", 2), Ok(vec![2]));
        assert_eq!(asked("s2", "k2", 8), Ok(vec![2]));
        assert_eq!(asked("s4", "k4", 8), Ok(vec![4]));
        // Never came up, and its address is another's now.
        assert_eq!(asked("s5", "k5", 4), Ok(vec![4]));
        // The member of that machine has been removed.
        assert_eq!(asked("s9", "other", 9), Ok(vec![]));
        assert_eq!(asked("replaced", "other", 9), Ok(vec![]));
        for (name, key) in [("s2", "k5"), ("s1", "k1"), ("old", "k3"), ("s4", "k5")] {
            let why = asked(name, key, 8).expect_err("another machine's");
            assert!(
                why.contains(&format!("another machine is already registered as node {name}")),
                "{why}"
            );
        }
        let why = asked("s5", "k5", 2).expect_err("an address");
        assert!(why.starts_with("server s2 already uses https://10.0.0.2:2380"), "{why}");
    }
}
