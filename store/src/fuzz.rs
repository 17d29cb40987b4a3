//! Fuzz targets for snapshots and for the messages between members.

use std::collections::BTreeMap;
use std::io::Write;

use bytes::Bytes;
use sha2::{Digest, Sha256};

use crate::codec::{DecodeError, Encoder};
use crate::command::Proposal;
use crate::mvcc::record::Record;
use crate::mvcc::revision::Rev;
use crate::raft::network::envelope::{Envelope, decode_answer, encode_answer};
use crate::raft::network::forward::{self, LeaseCall, MemberChange};
use crate::raft::network::messages;
use crate::raft::types::{MemberNode, MemberSet, Vote, encode_members};
use crate::snapshot::{
    BackupReader, BackupWriter, Header, Kept, SnapshotError, SnapshotReader, SnapshotWriter,
};
use crate::{Said, Store};

const HASH_BYTES: usize = 32;

type Snapshot = (Header, Vec<(Rev, Record)>);

fn read_snapshot(bytes: &[u8]) -> Result<Snapshot, SnapshotError> {
    let mut reader = SnapshotReader::start(bytes)?;
    let records = std::iter::from_fn(|| reader.next_record().transpose());
    let records = records.collect::<Result<_, _>>()?;
    Ok((reader.header, records))
}

fn write_snapshot((header, records): &Snapshot) -> Vec<u8> {
    let mut writer = SnapshotWriter::start(Vec::new(), header).unwrap();
    records.iter().for_each(|(rev, record)| writer.record(*rev, record).unwrap());
    writer.finish().unwrap()
}

fn sample_snapshot() -> Vec<u8> {
    let header = Header { cluster_id: 7, meta: Default::default(), leases: vec![(9, 60)] };
    let put = Record { key: "k".into(), value: "v".into(), create: 2, version: 1, lease: 9 };
    let records = vec![(Rev::new(2, 0), put), (Rev::new(3, 1), Record::tombstone("k".into()))];
    write_snapshot(&(header, records))
}

fn without_hash(mut file: Vec<u8>) -> Vec<u8> {
    file.truncate(file.len() - HASH_BYTES);
    file
}

fn with_hash(input: &[u8]) -> Vec<u8> {
    [input, &Sha256::digest(input)[..]].concat()
}

/// A snapshot reads the same after it is written again. The input lacks the final hash.
#[test]
fn fuzz_snapshot() {
    skiff_fuzz::check(8_000, &[without_hash(sample_snapshot())], |input| {
        let Ok(snapshot) = read_snapshot(&with_hash(input)) else { return false };
        assert_eq!(read_snapshot(&write_snapshot(&snapshot)).unwrap(), snapshot);
        true
    });
}

/// The files of a backup stay in the directory that they are restored to. The input lacks the final
/// hash.
#[test]
fn fuzz_backup() {
    let files = [("ca.crt", "certificate"), ("ca.key", "key")];
    let files = files.map(|(name, content)| Kept { name: name.into(), content: content.into() });
    let mut writer = BackupWriter::start(Vec::new(), "now".into(), "1".into(), &files).unwrap();
    writer.write_all(&sample_snapshot()).unwrap();
    let seeds = [writer.finish().unwrap(), sample_snapshot()].map(without_hash);
    let file = tempfile::NamedTempFile::new().unwrap();
    skiff_fuzz::check(2_000, &seeds, |input| {
        let backup = with_hash(input);
        // Truncating to zero first would make ext4 flush the file each time.
        std::os::unix::fs::FileExt::write_all_at(file.as_file(), &backup, 0).unwrap();
        file.as_file().set_len(backup.len() as u64).unwrap();
        let Ok(reader) = BackupReader::open(file.path()) else { return false };
        for Kept { name, .. } in &reader.files {
            assert_eq!(std::path::Path::new(name).file_name(), Some(name.as_ref()));
        }
        assert!(reader.files.iter().map(|file| file.content.len()).sum::<usize>() < input.len());
        Store::snapshot_status(file.path()).is_ok()
    });
}

/// Decodes a message and encodes it again.
type Recode = fn(Bytes) -> Result<Bytes, DecodeError>;

/// Each kind of message, with a valid example.
fn raft_messages() -> [(Recode, Vec<u8>); 18] {
    let node = MemberNode { name: "a".into(), peer_urls: vec!["u".into()], ..Default::default() };
    let mut members = Encoder::default();
    encode_members(&mut members, &MemberSet::from(BTreeMap::from([(1, node)])));
    let members = members.finish();
    let (vote, log_id) = (&[2, 1, 1][..], &[1, 2, 9][..]);
    let entries = [2, 10, 2, 0, 0, 11, 2, 2, members.len() as u8];
    // A transaction with a comparison, a put, a range and a nested delete, and a lease grant.
    let commands = b"\x02\x01\x01\0\x01k\0\x02\x04\x02\x01\x01k\x01v\0\x01\
        \0\x02\x01a\x01b\0\x01\x02\0\0\0\0\0\0\x01\x03\0\x01\x02\x01\x01p\x01\0\x02\x02\x78";
    [
        (
            |body| messages::decode_append(body).map(messages::encode_append),
            [vote, log_id, log_id, &entries, &members].concat(),
        ),
        (
            |body| {
                let previous = Some(crate::raft::types::log_id(1, 1));
                Ok(messages::encode_appended(&messages::decode_appended(body, previous, None)?))
            },
            [&[3], vote].concat(),
        ),
        (
            |body| {
                let (request, pre) =
                    messages::decode_vote_request(body, Vote::new_committed(1, 1))?;
                Ok(messages::encode_vote_request(&request, pre))
            },
            [&[1], vote, log_id, &[0]].concat(),
        ),
        (
            |body| Ok(messages::encode_voted(&messages::decode_voted(body)?)),
            [vote, &[1], log_id].concat(),
        ),
        (
            |body| Ok(messages::encode_transfer(&messages::decode_transfer(body)?)),
            [vote, &[3], log_id].concat(),
        ),
        (
            |body| Ok(messages::encode_transferred(&messages::decode_transferred(body)?)),
            [&[1], vote, vote].concat(),
        ),
        (
            |body| {
                let (vote, applied) = messages::decode_snapshot_header(body)?;
                Ok(messages::encode_snapshot_header(&vote, &applied))
            },
            [vote, &[6 + members.len() as u8], log_id, log_id, &members].concat(),
        ),
        (|body| Ok(messages::encode_installed(&messages::decode_installed(body)?)), vote.into()),
        (|body| Envelope::unwrap(body).map(|(head, body)| head.wrap(&body)), vec![7, 1, 2, 0]),
        (|body| decode_answer(body).map(encode_answer), b"\x04\x02no".into()),
        (|body| Ok(Said::decode(body)?.encode()), [&[7], &members[..], b"\x011\x02\x09"].concat()),
        (|body| Ok(LeaseCall::decode(body)?.encode()), vec![1, 2, 1]),
        (|body| Ok(MemberChange::decode(body)?.encode()), b"\x04\x01\x01a\x01\x01u".into()),
        (|body| Ok(forward::encode_index(&forward::decode_index(body)?)), vec![0, 9]),
        (
            |body| Ok(forward::encode_lease(&forward::decode_lease(body)?)),
            vec![0, 2, 4, 4, 1, 1, 7],
        ),
        (|body| Ok(forward::encode_changed(&forward::decode_changed(body)?)), vec![0, 0, 1, 9]),
        (|body| Ok(forward::encode_applied(&forward::decode_applied(body)?)), sample_applied()),
        (
            |body| {
                let commands: Vec<_> =
                    Proposal(body).decode()?.iter().map(|c| c.encode()).collect();
                Ok(Proposal::join(commands.len(), commands.iter().map(Vec::as_slice)).0)
            },
            commands.into(),
        ),
    ]
}

fn sample_applied() -> Vec<u8> {
    use crate::command::Outcome;
    use crate::kv::{KvError, OpResponse, TxnResponse};

    let prev = vec![Record::tombstone("k".into()).to_key_value(Rev::new(2, 0))];
    let responses = vec![OpResponse::Delete { deleted: 1, prev }, OpResponse::Put { prev: None }];
    let txn = Outcome::Txn(TxnResponse { revision: 2, succeeded: true, responses });
    let answers = vec![Ok(txn), Err(KvError::LeaseNotFound(5))];
    forward::encode_applied(&forward::Forwarded::Done(forward::Applied { index: 9, answers }))
        .into()
}

/// A decoded message encodes to a fixed point. The first byte selects the kind of message.
#[test]
fn fuzz_raft_messages() {
    let messages = raft_messages();
    let seeds = (0..).zip(&messages).map(|(number, (_, body))| [&[number], &body[..]].concat());
    skiff_fuzz::check(50_000, &seeds.collect::<Vec<Vec<u8>>>(), |input| {
        let Some((number, body)) = input.split_first() else { return false };
        let Some((recode, _)) = messages.get(usize::from(*number)) else { return false };
        let Ok(encoded) = recode(Bytes::copy_from_slice(body)) else { return false };
        assert_eq!(recode(encoded.clone()), Ok(encoded));
        true
    });
}
