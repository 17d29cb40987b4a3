//! Elements as the kernel has them: bytes of keys and values, and the attributes around them. Pure.
//!
//! Source: linux/netfilter/nf_tables.h. In a key of several parts each is padded to four bytes; addresses, protocols and
//! ports are in network order, what `numgen` draws is in the host's.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use skiff_host::netlink::{attribute, attributes, nest, put};
use skiff_host::nftables;

use crate::backend::nftables::element::{Element, Key, Value, Verdict};
use crate::model::range::Range;
use crate::model::{Front, Protocol};

const SET_ELEM_KEY: u16 = 1;
const SET_ELEM_DATA: u16 = 2;
const SET_ELEM_EXPIRATION: u16 = 5;
const SET_ELEM_EXPRESSION: u16 = 7;
const SET_ELEM_KEY_END: u16 = 10;
const EXPRESSION_DATA: u16 = 2;
const COUNTER_BYTES: u16 = 1;
const COUNTER_PACKETS: u16 = 2;
const DATA_VALUE: u16 = 1;
const DATA_VERDICT: u16 = 2;
const VERDICT_CODE: u16 = 1;
const VERDICT_CHAIN: u16 = 2;
const LIST_ELEM: u16 = 1;
const LIST_SET: u16 = 2;
const LIST_ELEMENTS: u16 = 3;

pub const NFT_GOTO: i32 = -4;
const NF_DROP: i32 = 0;

/// An element of some map or set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Raw {
    pub key: Vec<u8>,
    /// Where the range of a key ends; empty: the key is one value.
    pub end: Vec<u8>,
    pub value: RawValue,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub enum RawValue {
    #[default]
    None,
    Bytes(Vec<u8>),
    Verdict(i32, Vec<u8>),
}

impl Raw {
    pub fn of((key, value): &Element) -> Raw {
        let mut raw = Raw::default();
        match key {
            Key::Route(_, front) | Key::Affinity(front) | Key::Restricted(front) => {
                put_front(&mut raw.key, front);
            }
            Key::Slot(front, slot) => {
                put_front(&mut raw.key, front);
                raw.key.extend(u32::from(*slot).to_ne_bytes());
            }
            Key::SourceRange(front, Range { first, last }) => {
                put_front(&mut raw.key, front);
                raw.end.clone_from(&raw.key);
                put_address(&mut raw.key, first);
                put_address(&mut raw.end, last);
            }
            Key::ServiceAddress(address) => put_address(&mut raw.key, address),
            Key::Hairpin(address) => {
                put_address(&mut raw.key, address);
                put_address(&mut raw.key, address);
            }
        }
        raw.value = match value {
            Value::Member => RawValue::None,
            Value::Verdict(Verdict::Drop) => RawValue::Verdict(NF_DROP, Vec::new()),
            Value::Verdict(to) => {
                RawValue::Verdict(NFT_GOTO, to.chain().unwrap_or_default().into_bytes())
            }
            Value::Endpoint(address, port) => {
                let mut bytes = Vec::new();
                put_address(&mut bytes, address);
                put_port(&mut bytes, *port);
                RawValue::Bytes(bytes)
            }
        };
        raw
    }

    /// Reads one element of a listing.
    fn read(element: &[u8]) -> Option<Raw> {
        let bytes = |kind| Some(attribute(attribute(element, kind)?, DATA_VALUE)?.to_vec());
        let value = match attribute(element, SET_ELEM_DATA) {
            None => RawValue::None,
            Some(data) => match attribute(data, DATA_VERDICT) {
                None => RawValue::Bytes(attribute(data, DATA_VALUE)?.to_vec()),
                Some(verdict) => {
                    let code = attribute(verdict, VERDICT_CODE)?.try_into().ok()?;
                    let chain = attribute(verdict, VERDICT_CHAIN).unwrap_or_default();
                    let chain = chain.strip_suffix(&[0]).unwrap_or(chain);
                    RawValue::Verdict(i32::from_be_bytes(code), chain.to_vec())
                }
            },
        };
        Some(Raw {
            key: bytes(SET_ELEM_KEY)?,
            end: bytes(SET_ELEM_KEY_END).unwrap_or_default(),
            value,
        })
    }

    /// Reads one of a front's endpoints.
    pub fn slot(&self) -> Option<(Front, SocketAddr)> {
        let RawValue::Bytes(target) = &self.value else { return None };
        let length = target.len().checked_sub(4)?;
        // Protocol, port and number stand last; before them an address, unless it is a node port.
        let (address, rest) = self.key.split_at_checked(self.key.len().checked_sub(12)?)?;
        let front = Front {
            address: read_address(address),
            protocol: Protocol::of_number(rest[0])?,
            port: read_port(&rest[4..])?,
        };
        let endpoint = read_address(&target[..length])?;
        Some((front, SocketAddr::new(endpoint, read_port(&target[length..])?)))
    }

    fn write(&self, bytes: &mut Vec<u8>, with_value: bool) {
        nest(bytes, LIST_ELEM, |bytes| {
            nest(bytes, SET_ELEM_KEY, |bytes| put(bytes, DATA_VALUE, &self.key));
            if !self.end.is_empty() {
                nest(bytes, SET_ELEM_KEY_END, |bytes| put(bytes, DATA_VALUE, &self.end));
            }
            match &self.value {
                _ if !with_value => {}
                RawValue::None => {}
                RawValue::Bytes(value) => {
                    nest(bytes, SET_ELEM_DATA, |bytes| put(bytes, DATA_VALUE, value));
                }
                RawValue::Verdict(code, chain) => nest(bytes, SET_ELEM_DATA, |bytes| {
                    nest(bytes, DATA_VERDICT, |bytes| {
                        put(bytes, VERDICT_CODE, &code.to_be_bytes());
                        if !chain.is_empty() {
                            put(bytes, VERDICT_CHAIN, &[chain, &[0][..]].concat());
                        }
                    });
                }),
            }
        });
    }
}

pub fn put_address(bytes: &mut Vec<u8>, address: &IpAddr) {
    match address {
        IpAddr::V4(address) => bytes.extend(address.octets()),
        IpAddr::V6(address) => bytes.extend(address.octets()),
    }
}

/// Four bytes are IPv4's, sixteen IPv6's.
pub fn read_address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

fn put_port(bytes: &mut Vec<u8>, port: u16) {
    bytes.extend(port.to_be_bytes());
    bytes.extend([0; 2]);
}

fn read_port(bytes: &[u8]) -> Option<u16> {
    Some(u16::from_be_bytes(bytes.get(..2)?.try_into().ok()?))
}

pub fn put_front(bytes: &mut Vec<u8>, front: &Front) {
    if let Some(address) = &front.address {
        put_address(bytes, address);
    }
    bytes.extend([front.protocol.number(), 0, 0, 0]);
    put_port(bytes, front.port);
}

/// Names a map, as requests about its elements do.
pub fn named(table: &str, map: &str) -> Vec<u8> {
    [nftables::table_name(table), nftables::text(LIST_SET, map)].concat()
}

/// The attributes of a message that adds elements to a map, or removes them.
pub fn write<'a>(
    table: &str,
    map: &str,
    elements: impl Iterator<Item = &'a Raw>,
    with_value: bool,
) -> Vec<u8> {
    let mut bytes = named(table, map);
    nest(&mut bytes, LIST_ELEMENTS | NESTED, |bytes| {
        elements.for_each(|element| element.write(bytes, with_value));
    });
    bytes
}

const NESTED: u16 = 0x8000;

/// The elements in one message of a listing.
pub fn read(message: &[u8]) -> impl Iterator<Item = Raw> + '_ {
    counted(message).map(|(raw, _)| raw)
}

/// What an element was found for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counter {
    pub packets: u64,
    pub bytes: u64,
}

/// The same, each with its counter, if it has one.
pub fn counted(message: &[u8]) -> impl Iterator<Item = (Raw, Option<Counter>)> + '_ {
    let elements = attribute(message, LIST_ELEMENTS).unwrap_or_default();
    attributes(elements).filter_map(|(_, element)| {
        let counter = attribute(element, SET_ELEM_EXPRESSION)
            .and_then(|expression| attribute(expression, EXPRESSION_DATA));
        let counter = counter.and_then(|counter| {
            let number = |kind| attribute(counter, kind)?.try_into().ok().map(u64::from_be_bytes);
            Some(Counter { packets: number(COUNTER_PACKETS)?, bytes: number(COUNTER_BYTES)? })
        });
        Some((Raw::read(element)?, counter))
    })
}

/// An element that a rule has added, with a counter and a timeout.
#[derive(Clone, Debug)]
pub struct Expiring {
    pub key: Vec<u8>,
    pub packets: u64,
    pub remaining: Duration,
}

pub fn expiring(message: &[u8]) -> impl Iterator<Item = Expiring> + '_ {
    let elements = attribute(message, LIST_ELEMENTS).unwrap_or_default();
    attributes(elements).filter_map(|(_, element)| {
        let number = |bytes: &[u8]| bytes.try_into().ok().map(u64::from_be_bytes);
        let counter = attribute(element, SET_ELEM_EXPRESSION).and_then(|expression| {
            attribute(attribute(expression, EXPRESSION_DATA)?, COUNTER_PACKETS)
        });
        Some(Expiring {
            key: Raw::read(element)?.key,
            packets: counter.and_then(number).unwrap_or(1),
            remaining: Duration::from_millis(number(attribute(element, SET_ELEM_EXPIRATION)?)?),
        })
    })
}

/// An element of the set `traffic`: where clients asked, and who answers.
pub fn read_traffic(raw: &Raw) -> Option<(Protocol, SocketAddr, SocketAddr)> {
    // Two addresses, a protocol and two ports.
    let length = raw.key.len().checked_sub(12)? / 2;
    let (asked, answers) = raw.key.split_at_checked(length + 8)?;
    let protocol = Protocol::of_number(*asked.get(length)?)?;
    let at = |address: &[u8], port: &[u8]| {
        Some(SocketAddr::new(read_address(address)?, read_port(port)?))
    };
    Some((
        protocol,
        at(&asked[..length], &asked[length + 4..])?,
        at(answers.get(..length)?, answers.get(length..)?)?,
    ))
}

/// A client that session affinity remembers: where it asked, and who answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Remembered {
    pub asked: IpAddr,
    pub protocol: Protocol,
    pub port: u16,
    pub target: (IpAddr, u16),
}

impl Remembered {
    /// Reads an element of the map `affinity`.
    pub fn read(raw: &Raw) -> Option<Remembered> {
        let RawValue::Bytes(target) = &raw.value else { return None };
        let length = target.len().checked_sub(4)?;
        let asked = raw.key.get(length..)?;
        Some(Remembered {
            asked: read_address(asked.get(..length)?)?,
            protocol: Protocol::of_number(*asked.get(length)?)?,
            port: read_port(asked.get(length + 4..)?)?,
            target: (read_address(&target[..length])?, read_port(&target[length..])?),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read_again() {
        let front = Front {
            address: Some("10.43.0.10".parse().unwrap()),
            protocol: Protocol::Udp,
            port: 53,
        };
        let all = Range::of_prefix("10.0.0.0/8").unwrap();
        let elements: [Element; 4] = [
            (Key::Slot(front, 3), Value::Endpoint("10.42.0.5".parse().unwrap(), 5353)),
            (Key::Affinity(front), Value::Verdict(Verdict::Remember(60))),
            (Key::Affinity(front), Value::Verdict(Verdict::Drop)),
            (Key::SourceRange(front, all), Value::Member),
        ];
        let raw = elements.map(|element| Raw::of(&element));
        assert_eq!(read(&write("t", "m", raw.iter(), true)).collect::<Vec<_>>(), raw);
        assert_eq!(raw[0].slot(), Some((front, "10.42.0.5:5353".parse().unwrap())));
        assert_eq!((raw[1].slot(), raw[3].slot()), (None, None));
        assert_eq!(raw[0].key, [10, 43, 0, 10, 17, 0, 0, 0, 0, 53, 0, 0, 3, 0, 0, 0]);
    }

    #[test]
    fn traffic_is_told_by_who_was_asked_and_who_answered() {
        let mut key = vec![10, 43, 0, 10, 6, 0, 0, 0, 0, 80, 0, 0, 10, 42, 0, 5, 0x1f, 0x90, 0, 0];
        let read = |key: &[u8]| read_traffic(&Raw { key: key.to_vec(), ..Raw::default() });
        let at = |text: &str| text.parse::<SocketAddr>().unwrap();
        let expect = (Protocol::Tcp, at("10.43.0.10:80"), at("10.42.0.5:8080"));
        assert_eq!(read(&key), Some(expect));
        key.truncate(9);
        assert_eq!(read(&key), None);
    }

    #[test]
    fn remembered_clients() {
        let mut key = vec![192, 0, 2, 9, 10, 43, 0, 10, 6, 0, 0, 0, 0, 80, 0, 0];
        let value = RawValue::Bytes(vec![10, 42, 0, 5, 0x1f, 0x90, 0, 0]);
        let read = |key: &[u8]| {
            Remembered::read(&Raw { key: key.to_vec(), end: Vec::new(), value: value.clone() })
        };
        let expect = Remembered {
            asked: "10.43.0.10".parse().unwrap(),
            protocol: Protocol::Tcp,
            port: 80,
            target: ("10.42.0.5".parse().unwrap(), 8080),
        };
        assert_eq!(read(&key), Some(expect));
        key.truncate(13);
        assert_eq!(read(&key), None);
    }
}
