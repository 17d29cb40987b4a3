//! Recognizes a witness by its certificate, and decides what it may request from other members.
//!
//! The store's CA signs the certificates of servers, etcd clients and witnesses alike, so a valid
//! signature alone must not grant access to the data.

use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use rustls::pki_types::CertificateDer;
use skiff_kit::pki::Leaf;
use skiff_kit::tls::{TlsError, peer};

use crate::command::{Command, Proposal};
use crate::kv::Alarm;
use crate::mvcc::alarm::RaisedAlarm;
use crate::raft::network::forward::MemberChange;
use crate::raft::network::transport::Method;
use crate::raft::types::MemberId;
use crate::store::Member;

/// The common name is this prefix and the member ID in hexadecimal.
const PREFIX: &str = "skiff-store-witness:";
/// Earlier releases gave witnesses the common name of servers. Such a certificate has exactly one
/// DNS name and one IP address, whereas a server's lists `localhost` as well as its node name.
const LEGACY_COMMON_NAME: &str = "skiff-store-peer";

/// The verified client certificate of a witness.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WitnessCertificate {
    pub(crate) name: String,
    member: Binding,
}

/// How the certificate identifies its member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Binding {
    Id(MemberId),
    /// For certificates of earlier releases.
    Address(IpAddr),
}

impl WitnessCertificate {
    /// The common name to issue to the witness with this member ID.
    pub fn common_name(member: MemberId) -> String {
        format!("{PREFIX}{member:x}")
    }

    /// Returns `None` if the client is not a witness.
    pub(crate) fn read(chain: &[CertificateDer<'_>]) -> Result<Option<Self>, TlsError> {
        let Some(certificate) = chain.first() else { return Ok(None) };
        let common_name = peer(certificate)?.common_name;
        let leaf = Leaf::read(certificate).map_err(|error| TlsError::Config(error.to_string()))?;
        let member = match (common_name.strip_prefix(PREFIX), &leaf.dns_names[..], &leaf.ips[..]) {
            (Some(id), ..) => Binding::Id(MemberId::from_str_radix(id, 16).map_err(|error| {
                TlsError::Config(format!("member ID in common name {common_name:?}: {error}"))
            })?),
            (None, [_], [address]) if common_name == LEGACY_COMMON_NAME => {
                Binding::Address(*address)
            }
            _ => return Ok(None),
        };
        Ok(Some(Self { name: leaf.dns_names.into_iter().next().unwrap_or_default(), member }))
    }

    /// True if the certificate was issued to this member.
    pub(crate) fn belongs_to(&self, member: &Member) -> bool {
        match self.member {
            Binding::Id(id) => id == member.id,
            Binding::Address(address) => {
                let listens_there = member.node.peer_urls.iter().any(|url| {
                    let socket = url.trim_start_matches("https://").parse::<SocketAddr>();
                    socket.is_ok_and(|socket| socket.ip() == address)
                });
                listens_there && member.node.client_urls.is_empty()
            }
        }
    }

    /// True if the witness with member ID `from` needs this call to take part in Raft.
    pub(crate) fn allows(&self, from: MemberId, method: Method, body: &Bytes) -> bool {
        match method {
            Method::AppendEntries
            | Method::Heartbeat
            | Method::Vote
            | Method::TransferLeader
            | Method::ReadIndex
            | Method::Members => true,
            // It reports its own full disk. The response to a transaction would contain values.
            Method::Propose => Proposal(body.clone()).decode().is_ok_and(|commands| {
                let own = RaisedAlarm { member: from, alarm: Alarm::NoSpace, by_itself: true };
                commands.iter().all(|command| matches!(command, Command::Alarm(a) if a.of == own))
            }),
            // It publishes its name after it joins.
            Method::Member => MemberChange::decode(body.clone()).is_ok_and(|change| {
                let (name, client_urls) = (self.name.clone(), Vec::new());
                change == MemberChange::Publish { id: from, name, client_urls }
            }),
            Method::Lease => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::pem::PemObject;
    use skiff_kit::pki::{Ca, LEAF_LIFETIME, Request};

    use super::*;
    use crate::kv::TxnRequest;
    use crate::mvcc::alarm::AlarmChange;
    use crate::raft::types::MemberNode;

    fn read(common_name: &str, dns_names: &[&str]) -> Result<Option<WitnessCertificate>, TlsError> {
        let dir = tempfile::tempdir().unwrap();
        let request = Request {
            common_name: common_name.into(),
            dns_names: dns_names.iter().map(|name| (*name).into()).collect(),
            ips: vec![[10, 0, 0, 3].into()],
            ..Request::default()
        };
        let issued = Ca::load_or_create(dir.path(), "ca").unwrap().issue(&request, LEAF_LIFETIME);
        let pem = issued.unwrap().cert_pem;
        WitnessCertificate::read(&[CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()])
    }

    fn member(id: MemberId, host: &str, client_urls: &[&str]) -> Member {
        let node = MemberNode {
            name: "w".into(),
            peer_urls: vec![format!("https://{host}:2380")],
            client_urls: client_urls.iter().map(|url| (*url).into()).collect(),
            promote: false,
        };
        Member { id, node, is_learner: false }
    }

    #[test]
    fn current_and_legacy_certificates_belong_to_one_witness() {
        let current = read(&WitnessCertificate::common_name(0x1a), &["w"]).unwrap().unwrap();
        assert!(current.belongs_to(&member(0x1a, "10.0.0.3", &[])));
        assert!(!current.belongs_to(&member(0x1b, "10.0.0.3", &[])), "its replacement");

        let legacy = read("skiff-store-peer", &["w"]).unwrap().unwrap();
        assert!(legacy.belongs_to(&member(0x1a, "10.0.0.3", &[])));
        assert!(!legacy.belongs_to(&member(0x1a, "10.0.0.4", &[])));
        assert!(!legacy.belongs_to(&member(1, "10.0.0.3", &["http://127.0.0.1:2379"])));

        assert_eq!(read("skiff-store-peer", &["localhost", "server-1"]).unwrap(), None);
        assert_eq!(read("etcd-1", &["etcd-1"]).unwrap(), None);
        assert!(read("skiff-store-witness:x", &["w"]).is_err());
    }

    #[test]
    fn a_witness_changes_only_its_own_alarm_and_name() {
        let witness = WitnessCertificate { name: "w".into(), member: Binding::Id(3) };
        let propose = |commands: &[Command]| {
            let encoded: Vec<_> = commands.iter().map(Command::encode).collect();
            let proposal = Proposal::join(encoded.len(), encoded.iter().map(Vec::as_slice));
            witness.allows(3, Method::Propose, &proposal.0)
        };
        let alarm = |member, alarm, by_itself| {
            Command::Alarm(AlarmChange {
                raise: true,
                of: RaisedAlarm { member, alarm, by_itself },
            })
        };
        assert!(propose(&[alarm(3, Alarm::NoSpace, true)]));
        assert!(!propose(&[alarm(1, Alarm::NoSpace, true)]));
        assert!(!propose(&[alarm(3, Alarm::NoSpace, false)]), "this one blocks writes");
        assert!(!propose(&[alarm(3, Alarm::NoSpace, true), Command::Txn(TxnRequest::default())]));
        assert!(!propose(&[Command::Compact { revision: 1 }]));

        let publish = |id, name: &str, client_urls| {
            let change = MemberChange::Publish { id, name: name.into(), client_urls };
            witness.allows(3, Method::Member, &change.encode())
        };
        assert!(publish(3, "w", vec![]));
        assert!(!publish(1, "w", vec![]) && !publish(3, "server-1", vec![]));
        assert!(!publish(3, "w", vec!["https://10.0.0.3:2379".into()]));
        assert!(!witness.allows(3, Method::Member, &MemberChange::Remove(1).encode()));
    }
}
