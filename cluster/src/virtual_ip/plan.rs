//! Decides what the virtual IP is, and which server holds it. Pure.

use std::net::IpAddr;

/// The value of `--api-virtual-ip` on one server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flag {
    /// Use what the store has, even if this server set it: a restored server may lack the flag.
    Unset,
    /// Remove what any server has set.
    None,
    Address(IpAddr),
}

/// A server's entry in the store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub server: String,
    pub address: IpAddr,
    /// Its ID in the embedded store.
    pub member: Option<u64>,
    pub revision: i64,
}

/// What a linearizable read of the store returned.
#[derive(Debug, Clone, Default)]
pub struct View {
    /// The servers that were started with an address in their flag. They need not be running.
    pub settings: Vec<Entry>,
    /// The running servers that serve the API and can announce an address.
    pub candidates: Vec<Entry>,
    pub revision: i64,
}

impl View {
    /// The cluster's virtual IP. Settings differ only if two servers wrote at the same time.
    pub fn address(&self) -> Option<IpAddr> {
        self.settings.iter().max_by_key(|entry| entry.revision).map(|entry| entry.address)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Store {
    /// This server is the only member.
    Standalone,
    /// `leader` is `None` without a quorum.
    Replicated {
        leader: Option<u64>,
    },
    External,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Store this server's setting.
    Set(IpAddr),
    /// Delete the setting of this server.
    Delete(String),
}

/// What a server writes when it starts, so that its flag takes effect.
pub fn changes(view: &View, server: &str, flag: Flag) -> Vec<Change> {
    let is_outdated = |entry: &&Entry| match flag {
        Flag::Unset => false,
        Flag::None => true,
        Flag::Address(address) => entry.server != server && entry.address != address,
    };
    let outdated = view.settings.iter().filter(is_outdated);
    let mut changes: Vec<_> = outdated.map(|entry| Change::Delete(entry.server.clone())).collect();
    if let Flag::Address(address) = flag
        && !view.settings.iter().any(|entry| entry.server == server && entry.address == address)
    {
        changes.push(Change::Set(address));
    }
    changes
}

/// True if `server`, which can announce the address, must hold it now.
///
/// The Raft leader is preferred, because a failed one is replaced within a second. It may be no
/// candidate: a witness, a server that is starting, or one on another network. Then, and with an
/// external datastore, the oldest candidate holds the address.
pub fn holds(view: &View, server: &str, store: Store) -> bool {
    let Some(address) = view.address() else { return false };
    let leader = match store {
        // It has not registered, so that it also works with a full disk.
        Store::Standalone => return true,
        Store::Replicated { leader: None } => return false,
        Store::Replicated { leader } => leader,
        Store::External => None,
    };
    let candidates = view.candidates.iter().filter(|entry| entry.address == address);
    let is_leader = |entry: &Entry| leader.is_some() && entry.member == leader;
    let holder = candidates.min_by_key(|entry| (!is_leader(entry), entry.revision));
    holder.is_some_and(|entry| entry.server == server)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(last: u8) -> IpAddr {
        [192, 0, 2, last].into()
    }

    /// Server `sN` is member N, and wrote its entry at revision N.
    fn entries(all: &[(u8, u8)]) -> Vec<Entry> {
        let entry = |&(number, last): &(u8, u8)| Entry {
            server: format!("s{number}"),
            address: ip(last),
            member: Some(number.into()),
            revision: number.into(),
        };
        all.iter().map(entry).collect()
    }

    #[test]
    fn exactly_one_candidate_holds_the_address_while_there_is_a_quorum() {
        let candidates = entries(&[(1, 99), (2, 10), (3, 10)]);
        let view = View { settings: entries(&[(1, 10)]), candidates, revision: 9 };
        let led_by = |member| Store::Replicated { leader: Some(member) };
        for (store, expected, case) in [
            (led_by(3), vec!["s3"], "the leader"),
            (led_by(4), vec!["s2"], "a witness leads"),
            (led_by(1), vec!["s2"], "the leader still has an earlier address"),
            (Store::External, vec!["s2"], "the oldest"),
            (Store::Replicated { leader: None }, vec![], "no quorum"),
        ] {
            let servers = ["s1", "s2", "s3", "s4"].into_iter();
            let holders: Vec<_> = servers.filter(|server| holds(&view, server, store)).collect();
            assert_eq!(holders, expected, "{case}");
        }
    }

    #[test]
    fn a_single_server_holds_the_address_without_registering() {
        let view = View { settings: entries(&[(1, 10)]), ..View::default() };
        assert!(holds(&view, "s1", Store::Standalone));
        assert!(!holds(&view, "s1", Store::External));
        assert!(!holds(&View::default(), "s1", Store::Standalone));
    }

    #[test]
    fn the_flag_of_a_starting_server_takes_effect() {
        let view = View { settings: entries(&[(1, 10), (2, 10)]), ..View::default() };
        let delete = |server: &str| Change::Delete(server.into());
        for (server, flag, expected) in [
            ("s1", Flag::Address(ip(10)), vec![]),
            ("s3", Flag::Unset, vec![]),
            ("s3", Flag::Address(ip(10)), vec![Change::Set(ip(10))]),
            ("s1", Flag::Unset, vec![]),
            ("s1", Flag::Address(ip(11)), vec![delete("s2"), Change::Set(ip(11))]),
            ("s3", Flag::None, vec![delete("s1"), delete("s2")]),
        ] {
            assert_eq!(changes(&view, server, flag), expected, "{server} {flag:?}");
        }
    }
}
