//! What a member says of itself to whoever asks, also without a majority: a machine that joins, one that has just
//! started, an administrator.

use bytes::Bytes;

use crate::codec::{DecodeError, Decoder, Encoder};
use crate::raft::types::{MemberSet, decode_members, encode_members};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Said {
    pub cluster_id: u64,
    pub members: MemberSet,
    /// Of its program; empty: it is too old to tell.
    pub version: String,
    /// Term and index of its log's last entry: of several members the one with the highest has the most.
    pub last: (u64, u64),
}

impl Said {
    pub fn encode(&self) -> Bytes {
        let mut e = Encoder::default();
        e.u64(self.cluster_id);
        encode_members(&mut e, &self.members);
        e.str(&self.version);
        e.u64(self.last.0);
        e.u64(self.last.1);
        e.finish().into()
    }

    /// What comes after that is of a newer version.
    pub fn decode(body: Bytes) -> Result<Self, DecodeError> {
        let mut d = Decoder::new("member status", body);
        let (cluster_id, members) = (d.u64()?, decode_members(&mut d)?);
        let (version, last) = match d.left() {
            0 => Default::default(),
            _ => (d.str()?, (d.u64()?, d.u64()?)),
        };
        Ok(Self { cluster_id, members, version, last })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_members_say_less() {
        let said = Said {
            cluster_id: 7,
            members: MemberSet::default(),
            version: "0.2.0".into(),
            last: (3, 99),
        };
        assert_eq!(Said::decode(said.encode()), Ok(said.clone()));
        let mut e = Encoder::default();
        e.u64(7);
        encode_members(&mut e, &said.members);
        let old = Said { version: String::new(), last: (0, 0), ..said };
        assert_eq!(Said::decode(Bytes::from(e.finish())), Ok(old));
    }
}
