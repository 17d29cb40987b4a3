//! The kernel's side: rules through the nft program, which checks them and names everything as its listing shows it;
//! elements through netlink. Blocking.

use std::borrow::Borrow;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::mem::ManuallyDrop;
use std::ops::{Deref, DerefMut};

use skiff_host::netfilter::Connection;
use skiff_host::netlink::{attribute, ignore};
use skiff_host::nftables::{
    Fingerprint, GET_CHAIN, GET_ELEMENTS, GET_RULE, GET_TABLE, SUBSYSTEM, read_text, table_name,
};
use skiff_host::program::{Program, ProgramError};

use crate::backend::nftables::element::{Element, MAPS, Phase};
use crate::backend::nftables::plan::Change;
use crate::backend::nftables::ruleset::TABLE;
use crate::backend::nftables::wire::{self, Counter, Raw, Remembered};
use crate::error::{ProxyError, kernel};
use crate::kernel::monitor::{self, Announcement};
use crate::model::settings::Family;

const PROGRAM: &str = "nft";
const CLOSING_STACK_BYTES: usize = 64 << 10;
const DELETE_TABLE: u8 = 2;
const NEW_ELEMENTS: u8 = 12;
const DELETE_ELEMENTS: u8 = 14;
const NLM_F_CREATE: u16 = 0x400;

const NAME: u16 = 1;
const TABLE_USERDATA: u16 = 6;
const RULE_CHAIN: u16 = 2;
const CHAIN_NAME: u16 = 3;
const CHAIN_POLICY: u16 = 5;

/// Elements in one transaction, so that nobody waits long for the kernel's lock. Those of one front stay together.
const ELEMENTS_AT_ONCE: usize = 1000;
/// After verdicts the kernel looks at all that there are for circles: so there are few such transactions.
const VERDICTS_AT_ONCE: usize = 10_000;
/// Elements in one message: an attribute has less than 64 KiB, and one of these less than 160 bytes.
const ELEMENTS_IN_MESSAGE: usize = 400;
/// Elements that are asked for at once: each comes in a message of its own, and all wait in the socket's buffer.
const ELEMENTS_IN_ANSWER: usize = 16;
/// A client may be remembered again by a packet that was on its way while it was forgotten.
const FORGET_ROUNDS: usize = 3;

/// An element to add, or to remove.
#[derive(Clone, Debug)]
pub struct Operation {
    map: &'static str,
    element: Raw,
    adds: bool,
}

/// The rules that are there.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Observed {
    /// What the table's comment says.
    pub comment: String,
    /// The number of rules of each chain.
    pub rules: BTreeMap<String, usize>,
}

pub fn connect() -> Result<Lent, ProxyError> {
    let connection = Connection::open().map_err(kernel("open a netlink socket"))?;
    monitor::remember_own(connection.port());
    Ok(Lent(ManuallyDrop::new(connection)))
}

/// A connection whose end nobody waits for. After a change the kernel closes one only once nobody reads any more what was
/// there before: some 15 ms, while the change itself takes a tenth of one and is in force already.
pub struct Lent(ManuallyDrop<Connection>);

impl Deref for Lent {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        &self.0
    }
}

impl DerefMut for Lent {
    fn deref_mut(&mut self) -> &mut Connection {
        &mut self.0
    }
}

impl Drop for Lent {
    fn drop(&mut self) {
        // SAFETY: nobody can use it after this.
        let connection = unsafe { ManuallyDrop::take(&mut self.0) };
        let thread = std::thread::Builder::new().name("netlink-close".into());
        // Where there is no thread to be had, it is closed here.
        let _ = thread.stack_size(CLOSING_STACK_BYTES).spawn(move || drop(connection));
    }
}

/// Has nft bring a script in as one transaction.
pub fn load(script: &str) -> Result<(), ProxyError> {
    run(&["-f", "-"], script)
}

/// Whether nft and the kernel know all that a script needs. Nothing is changed.
pub fn check(script: &str) -> Result<(), ProxyError> {
    run(&["-c", "-f", "-"], script)
}

fn run(args: &[&str], script: &str) -> Result<(), ProxyError> {
    let program = Program::new(PROGRAM, args).input(script).on_spawn(monitor::remember_own);
    program.run().map(drop).map_err(|mut error| {
        // nft reports every bad line of a script.
        if let ProgramError::Failed { stderr, .. } = &mut error {
            *stderr = stderr.lines().take(4).collect::<Vec<_>>().join("; ");
        }
        ProxyError::of_program(PROGRAM, "nftables", error)
    })
}

/// What is there of a table of ours.
pub fn observe(family: Family, table: &str) -> Result<Observed, ProxyError> {
    let (mut observed, failed) = (Observed::default(), kernel("list nftables rules"));
    let mut connection = connect()?;
    let number = family.number();
    let tables = connection.dump(GET_TABLE, number, |found| {
        if is_of(found, table) {
            let comment = attribute(found, TABLE_USERDATA).unwrap_or_default();
            // Kind, length, text with its closing zero.
            let text = comment.get(2..comment.len().saturating_sub(1)).unwrap_or_default();
            observed.comment = String::from_utf8_lossy(text).into_owned();
        }
    });
    tables.map_err(&failed)?;
    let rules = connection.dump_of(GET_RULE, number, &table_name(table), |rule| {
        let chain = attribute(rule, RULE_CHAIN).map(read_text).unwrap_or_default();
        *observed.rules.entry(chain).or_default() += 1;
    });
    rules.map_err(&failed)?;
    Ok(observed)
}

pub fn fingerprint(family: Family, table: &str) -> Result<Fingerprint, ProxyError> {
    Fingerprint::read(family.number(), table).map_err(kernel("list nftables rules"))
}

/// Every message about a table, or what is in it, begins with the table's name.
fn is_of(attributes: &[u8], table: &str) -> bool {
    attribute(attributes, NAME).is_some_and(|name| read_text(name) == table)
}

/// Whether an announcement is about a table or anything in it.
pub fn is_about(announced: &Announcement, table: &str) -> bool {
    announced.kind >> 8 == u16::from(SUBSYSTEM) && is_of(announced.payload(), table)
}

/// Whether iptables' FORWARD drops what no rule accepts, as Docker sets it. No other table can accept it then.
pub fn forward_drops(family: Family) -> bool {
    let mut drops = false;
    let listed = connect().map(|mut connection| {
        connection.dump(GET_CHAIN, family.number(), |chain| {
            let is =
                |kind, name| attribute(chain, kind).is_some_and(|found| read_text(found) == name);
            let policy = attribute(chain, CHAIN_POLICY);
            drops |= is(NAME, "filter") && is(CHAIN_NAME, "FORWARD") && policy == Some(&[0; 4][..]);
        })
    });
    matches!(listed, Ok(Ok(()))) && drops
}

/// The elements of a map or set.
pub fn elements(family: Family, table: &str, map: &str) -> Result<Vec<Raw>, ProxyError> {
    read(&mut *connect()?, family, (table, map))
}

/// The elements of a set with a timeout. There are none without the table.
pub fn expiring(family: Family, table: &str, set: &str) -> Result<Vec<wire::Expiring>, ProxyError> {
    let mut found = Vec::new();
    if has(family, table)? {
        list(&mut *connect()?, family, (table, set), |message| {
            found.extend(wire::expiring(message))
        })?;
    }
    Ok(found)
}

/// Hands each element to `each`, with its counter.
pub fn counted(
    family: Family,
    table: &str,
    map: &str,
    mut each: impl FnMut(Raw, Option<Counter>),
) -> Result<(), ProxyError> {
    list(&mut *connect()?, family, (table, map), |message| {
        wire::counted(message).for_each(|(raw, counter)| each(raw, counter));
    })
}

/// Hands the elements with these keys to `each`, with their counters, up to the first that is not there.
pub fn find(
    connection: &mut Connection,
    family: Family,
    (table, map): (&str, &str),
    keys: impl IntoIterator<Item = Vec<u8>>,
    mut each: impl FnMut(Raw, Option<Counter>),
) -> Result<(), ProxyError> {
    let mut keys = keys.into_iter().map(|key| Raw { key, ..Raw::default() }).peekable();
    while keys.peek().is_some() {
        let some: Vec<Raw> = keys.by_ref().take(ELEMENTS_IN_ANSWER).collect();
        let asked = wire::write(table, map, some.iter(), false);
        let answered = connection.ask(GET_ELEMENTS, family.number(), &asked, |message| {
            wire::counted(message).for_each(|(raw, counter)| each(raw, counter));
        });
        match answered {
            Err(error) if error.raw_os_error() == Some(libc::ENOENT) => return Ok(()),
            done => done.map_err(kernel("look up nftables set elements"))?,
        }
    }
    Ok(())
}

fn read(
    connection: &mut Connection,
    family: Family,
    of: (&str, &str),
) -> Result<Vec<Raw>, ProxyError> {
    let mut found = Vec::new();
    list(connection, family, of, |message| found.extend(wire::read(message)))?;
    Ok(found)
}

fn list(
    connection: &mut Connection,
    family: Family,
    (table, map): (&str, &str),
    each: impl FnMut(&[u8]),
) -> Result<(), ProxyError> {
    let listed = connection.dump_of(GET_ELEMENTS, family.number(), &wire::named(table, map), each);
    listed.map_err(kernel("list nftables set elements"))
}

/// Whether a table is there.
pub fn has(family: Family, table: &str) -> Result<bool, ProxyError> {
    let mut found = false;
    let listed = connect()?.dump(GET_TABLE, family.number(), |there| found |= is_of(there, table));
    listed.map_err(kernel("list nftables tables"))?;
    Ok(found)
}

/// What nft shows of a table, or of all tables of the family, without their elements. For the listing of one table it
/// reads all elements nevertheless (1.0.6), for that of all it does not.
pub fn listing(family: Family, table: Option<&str>) -> Result<String, ProxyError> {
    let what = if table.is_some() { "table" } else { "ruleset" };
    let args = ["--terse", "list", what, family.nft()].into_iter().chain(table);
    Program::new(PROGRAM, args)
        .run()
        .map_err(|error| ProxyError::of_program(PROGRAM, "nftables", error))
}

/// The operations of some changes.
pub fn operations(changes: &[Change]) -> Vec<Operation> {
    let mut operations = Vec::with_capacity(changes.len());
    for Change { key, before, after } in changes {
        let sides = [(before, false), (after, true)];
        let sides = sides.into_iter().filter_map(|(value, adds)| Some(((*value)?, adds)));
        operations.extend(sides.map(|(value, adds)| operation(&(*key, value), adds)));
    }
    operations
}

fn operation(element: &Element, adds: bool) -> Operation {
    Operation { map: element.0.map(), element: Raw::of(element), adds }
}

/// What makes the maps that are there hold exactly these elements, which are asked for twice. What is as it should be is
/// remembered by a digest alone: as a rule that is everything.
pub fn difference<I: Iterator<Item = Element>>(
    family: Family,
    wanted: impl Fn() -> I,
) -> Result<Vec<Operation>, ProxyError> {
    let state = RandomState::new();
    let digest = |map: &str, element: &Raw| state.hash_one((map, element));
    let of = |element: Element| operation(&element, true);
    // Whether each was found.
    let mut known: HashMap<u64, bool> =
        wanted().map(of).map(|add| (digest(add.map, &add.element), false)).collect();
    let (mut operations, mut stale) = (Vec::new(), HashSet::new());
    let mut connection = connect()?;
    for map in MAPS {
        list(&mut connection, family, (TABLE, map), |message| {
            for element in wire::read(message) {
                let digest = digest(map, &element);
                // While a map grows it may be listed twice.
                match known.get_mut(&digest) {
                    Some(found) => *found = true,
                    None if !stale.insert(digest) => {}
                    None => operations.push(Operation { map, element, adds: false }),
                }
            }
        })?;
    }
    if known.values().any(|found| !found) {
        let missing = |add: &Operation| known.get(&digest(add.map, &add.element)) == Some(&false);
        operations.extend(wanted().map(of).filter(missing));
    }
    Ok(operations)
}

impl Operation {
    /// What a key of any map begins with that is about the same front.
    fn front(&self, family: Family) -> &[u8] {
        let address = if family == Family::Ipv4 { 4 } else { 16 };
        let length = if self.map.ends_with("-ports") { 8 } else { address + 8 };
        &self.element.key[..length.min(self.element.key.len())]
    }
}

/// Writes elements to maps that have none. Returns how many there were.
pub fn fill<I: Iterator<Item = Element>>(
    family: Family,
    elements: impl Fn() -> I,
) -> Result<usize, ProxyError> {
    let (mut connection, mut written) = (connect()?, 0);
    for (phase, at_once) in [
        (Phase::First, ELEMENTS_AT_ONCE),
        (Phase::Restrictions, ELEMENTS_AT_ONCE),
        (Phase::Verdicts, VERDICTS_AT_ONCE),
        (Phase::Last, ELEMENTS_AT_ONCE),
    ] {
        let mut of_phase = elements().filter(|(key, _)| key.phase() == phase).peekable();
        while of_phase.peek().is_some() {
            let some = of_phase.by_ref().take(at_once);
            let mut some: Vec<Operation> = some.map(|element| operation(&element, true)).collect();
            transact(&mut connection, family, &mut some)?;
            written += some.len();
        }
    }
    Ok(written)
}

/// A connection for one change after the other. While the kernel closes one, the next change waits.
#[derive(Default)]
pub struct Session(Option<Connection>);

impl Session {
    /// Writes elements, a thousand or so at a time. Returns how many there were.
    pub fn write(
        &mut self,
        family: Family,
        operations: Vec<Operation>,
    ) -> Result<usize, ProxyError> {
        self.with(|connection| write(connection, family, operations))
    }

    /// Writes all of a batch, or nothing of it.
    pub fn send(&mut self, family: Family, batch: &Batch) -> Result<(), ProxyError> {
        match batch.messages.is_empty() {
            true => Ok(()),
            false => self.with(|connection| batch.send(connection, family)),
        }
    }

    fn with<T>(
        &mut self,
        work: impl FnOnce(&mut Connection) -> Result<T, ProxyError>,
    ) -> Result<T, ProxyError> {
        let mut connection = match self.0.take() {
            Some(connection) => connection,
            None => Connection::open().map_err(kernel("open a netlink socket"))?,
        };
        monitor::remember_own(connection.port());
        // After a failure it is opened anew.
        let done = work(&mut connection)?;
        self.0 = Some(connection);
        Ok(done)
    }
}

fn write(
    connection: &mut Connection,
    family: Family,
    mut operations: Vec<Operation>,
) -> Result<usize, ProxyError> {
    operations.sort_by(|one, other| one.front(family).cmp(other.front(family)));
    let mut start = 0;
    for end in 1..=operations.len() {
        let closes = match operations.get(end) {
            None => true,
            Some(next) => {
                end - start >= ELEMENTS_AT_ONCE
                    && next.front(family) != operations[end - 1].front(family)
            }
        };
        if closes {
            transact(connection, family, &mut operations[start..end])?;
            start = end;
        }
    }
    Ok(operations.len())
}

fn transact(
    connection: &mut Connection,
    family: Family,
    operations: &mut [Operation],
) -> Result<(), ProxyError> {
    // A key that gets another value is removed first.
    operations.sort_by_key(|operation| (operation.adds, operation.map));
    let of_one_map =
        operations.chunk_by(|one, other| (one.adds, one.map) == (other.adds, other.map));
    let mut batch = Batch::new(TABLE);
    for run in of_one_map {
        let elements: Vec<&Raw> = run.iter().map(|operation| &operation.element).collect();
        batch.put(run[0].map, &elements, run[0].adds);
    }
    batch.send(connection, family)
}

/// Changes of elements that the kernel takes as a whole, in the order in which they were put.
pub struct Batch<'a> {
    table: &'a str,
    messages: Vec<(u8, u16, Vec<u8>)>,
}

impl Batch<'_> {
    pub fn new(table: &str) -> Batch<'_> {
        Batch { table, messages: Vec::new() }
    }

    pub fn put(&mut self, map: &str, elements: &[impl Borrow<Raw>], adds: bool) {
        for run in elements.chunks(ELEMENTS_IN_MESSAGE) {
            let attributes = wire::write(self.table, map, run.iter().map(Borrow::borrow), adds);
            self.messages.push(match adds {
                true => (NEW_ELEMENTS, NLM_F_CREATE, attributes),
                false => (DELETE_ELEMENTS, 0, attributes),
            });
        }
    }

    fn send(&self, connection: &mut Connection, family: Family) -> Result<(), ProxyError> {
        let done = connection.transact(SUBSYSTEM, family.number(), &self.messages);
        done.map_err(kernel("write nftables set elements"))
    }
}

/// Forgets the clients that may not be sent where they were.
pub fn forget_clients(
    family: Family,
    is_kept: impl Fn(&Remembered) -> bool,
) -> Result<(), ProxyError> {
    let mut connection = connect()?;
    for _ in 0..FORGET_ROUNDS {
        let known = read(&mut connection, family, (TABLE, "affinity"))?;
        let stale = |raw: &&Raw| Remembered::read(raw).is_none_or(|client| !is_kept(&client));
        let stale: Vec<&Raw> = known.iter().filter(stale).collect();
        if stale.is_empty() {
            return Ok(());
        }
        // One by one: any of them may have been forgotten by itself meanwhile.
        for raw in stale {
            let attributes = wire::write(TABLE, "affinity", std::iter::once(raw), false);
            let messages = [(DELETE_ELEMENTS, 0, attributes)];
            ignore(&[libc::ENOENT], connection.transact(SUBSYSTEM, family.number(), &messages))
                .map_err(kernel("delete a session affinity entry from nftables"))?;
        }
    }
    Ok(())
}

/// Removes the table with all that is in it. Says whether it was there.
pub fn remove(family: Family, table: &str) -> Result<bool, ProxyError> {
    let mut connection = connect()?;
    let messages = [(DELETE_TABLE, 0, table_name(table))];
    match connection.transact(SUBSYSTEM, family.number(), &messages) {
        Ok(()) => Ok(true),
        // No such table; or a kernel without nftables, or without this family.
        Err(error)
            if matches!(
                error.raw_os_error(),
                Some(libc::ENOENT | libc::EOPNOTSUPP | libc::EAFNOSUPPORT | libc::EINVAL)
            ) =>
        {
            Ok(false)
        }
        Err(error) => Err(kernel("remove the nftables table")(error)),
    }
}
