//! What a member says of itself to whoever asks, also without a majority: a machine that joins, one that has just
//! started, an administrator.

use bytes::Bytes;

use crate::codec::{DecodeError, Decoder, Encoder};
use crate::kv::Revision;
use crate::raft::types::{MemberId, MemberSet, decode_members, encode_members};

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Said {
    pub cluster_id: u64,
    pub members: MemberSet,
    /// Of its program; empty: it is too old to tell.
    pub version: String,
    /// Term and index of its log's last entry: of several members the one with the highest has the most.
    pub last: (u64, u64),
    /// Its epoch, and what [`Store::set_epoch_proof`](crate::Store::set_epoch_proof) was given.
    pub epoch: u64,
    pub epoch_proof: Bytes,
    /// `None` from older releases.
    pub health: Option<Health>,
}

/// A log index, and the revision after it is applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Position {
    pub index: u64,
    pub revision: Revision,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Health {
    pub member_id: MemberId,
    pub applied: Position,
    pub leads: bool,
    pub witness: bool,
    pub disk_full: bool,
    pub disk_stalled: bool,
    /// It may have lost entries, and has not caught up yet.
    pub reverted: bool,
    /// The last comparison found that most other members agree on different data.
    pub outvoted: bool,
    /// The hash of its data at the position in the request, if it has reached it and not compacted it.
    pub hash: Option<u64>,
}

impl Position {
    pub(crate) fn encode(&self, e: &mut Encoder) {
        e.u64(self.index);
        e.i64(self.revision);
    }

    pub(crate) fn decode(d: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self { index: d.u64()?, revision: d.i64()? })
    }
}

impl Health {
    pub(crate) fn can_lead(&self) -> bool {
        !self.disk_full && !self.disk_stalled && !self.outvoted
    }

    fn encode(&self, e: &mut Encoder) {
        e.u64(self.member_id);
        self.applied.encode(e);
        let Self { leads, witness, disk_full, disk_stalled, reverted, outvoted, hash, .. } = *self;
        for flag in [leads, witness, disk_full, disk_stalled, reverted, outvoted, hash.is_some()] {
            e.bool(flag);
        }
        if let Some(hash) = hash {
            e.u64(hash);
        }
    }

    fn decode(d: &mut Decoder) -> Result<Self, DecodeError> {
        Ok(Self {
            member_id: d.u64()?,
            applied: Position::decode(d)?,
            leads: d.bool()?,
            witness: d.bool()?,
            disk_full: d.bool()?,
            disk_stalled: d.bool()?,
            reverted: d.bool()?,
            outvoted: d.bool()?,
            hash: if d.bool()? { Some(d.u64()?) } else { None },
        })
    }
}

impl Said {
    pub fn encode(&self) -> Bytes {
        let mut e = Encoder::default();
        e.u64(self.cluster_id);
        encode_members(&mut e, &self.members);
        e.str(&self.version);
        e.u64(self.last.0);
        e.u64(self.last.1);
        e.u64(self.epoch);
        e.bytes(&self.epoch_proof);
        if let Some(health) = &self.health {
            health.encode(&mut e);
        }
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
        let (epoch, epoch_proof) = match d.left() {
            0 => Default::default(),
            _ => (d.u64()?, d.bytes()?),
        };
        let health = if d.left() > 0 { Some(Health::decode(&mut d)?) } else { None };
        Ok(Self { cluster_id, members, version, last, epoch, epoch_proof, health })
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
            epoch: 5,
            epoch_proof: "proof".into(),
            health: Some(Health {
                member_id: 3,
                disk_full: true,
                hash: Some(9),
                ..Health::default()
            }),
        };
        assert_eq!(Said::decode(said.encode()), Ok(said.clone()));
        let mut e = Encoder::default();
        e.u64(7);
        encode_members(&mut e, &said.members);
        let old = Said { cluster_id: 7, ..Said::default() };
        assert_eq!(Said::decode(Bytes::from(e.finish())), Ok(old));
    }
}
