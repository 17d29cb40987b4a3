//! Elements in little memory: a node keeps one for each endpoint of each Service of the cluster. Pure.
//!
//! An `Element` has room for the largest there is, with two ranges of IPv6; here each takes what it needs, as a rule some
//! fifteen bytes instead of eighty.

use std::net::IpAddr;

use crate::backend::nftables::element::{Element, Key, Scope, Value, Verdict};
use crate::backend::nftables::wire::read_address;
use crate::model::range::Range;
use crate::model::{Front, Protocol};

pub struct Packed(Box<[u8]>);

impl FromIterator<Element> for Packed {
    fn from_iter<I: IntoIterator<Item = Element>>(elements: I) -> Packed {
        let mut bytes = Vec::new();
        for (key, value) in elements {
            put_key(&mut bytes, &key);
            put_value(&mut bytes, &value);
        }
        Packed(bytes.into())
    }
}

impl Packed {
    /// In the order in which they came.
    pub fn iter(&self) -> impl Iterator<Item = Element> + '_ {
        let mut rest = Rest(&self.0);
        std::iter::from_fn(move || Some((rest.key()?, rest.value()?)))
    }
}

fn put_address(bytes: &mut Vec<u8>, address: Option<&IpAddr>) {
    match address {
        None => bytes.push(0),
        Some(IpAddr::V4(address)) => {
            bytes.push(4);
            bytes.extend(address.octets());
        }
        Some(IpAddr::V6(address)) => {
            bytes.push(16);
            bytes.extend(address.octets());
        }
    }
}

fn put_front(bytes: &mut Vec<u8>, kind: u8, front: &Front) {
    bytes.extend([kind, front.protocol.number()]);
    bytes.extend(front.port.to_ne_bytes());
    put_address(bytes, front.address.as_ref());
}

fn put_key(bytes: &mut Vec<u8>, key: &Key) {
    match key {
        Key::Route(Scope::Local, front) => put_front(bytes, 0, front),
        Key::Route(Scope::Service, front) => put_front(bytes, 1, front),
        Key::Route(Scope::External, front) => put_front(bytes, 2, front),
        Key::Slot(front, slot) => {
            put_front(bytes, 3, front);
            bytes.extend(slot.to_ne_bytes());
        }
        Key::Affinity(front) => put_front(bytes, 4, front),
        Key::Restricted(front) => put_front(bytes, 5, front),
        Key::SourceRange(front, Range { first, last }) => {
            put_front(bytes, 6, front);
            put_address(bytes, Some(first));
            put_address(bytes, Some(last));
        }
        Key::ServiceAddress(address) => {
            bytes.push(7);
            put_address(bytes, Some(address));
        }
        Key::Hairpin(address) => {
            bytes.push(8);
            put_address(bytes, Some(address));
        }
    }
}

fn put_value(bytes: &mut Vec<u8>, value: &Value) {
    let mut slots = |kind, slots: &u16| {
        bytes.push(kind);
        bytes.extend(slots.to_ne_bytes());
    };
    match value {
        Value::Verdict(Verdict::All(number)) => slots(0, number),
        Value::Verdict(Verdict::Local(number)) => slots(1, number),
        Value::Endpoint(address, port) => {
            slots(2, port);
            put_address(bytes, Some(address));
        }
        Value::Verdict(Verdict::Remember(seconds)) => {
            bytes.push(3);
            bytes.extend(seconds.to_ne_bytes());
        }
        Value::Verdict(Verdict::Refuse) => bytes.push(4),
        Value::Verdict(Verdict::Drop) => bytes.push(5),
        Value::Member => bytes.push(6),
    }
}

/// What has not been read yet.
struct Rest<'a>(&'a [u8]);

impl Rest<'_> {
    fn take<const LENGTH: usize>(&mut self) -> Option<[u8; LENGTH]> {
        let (taken, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*taken)
    }

    fn short(&mut self) -> Option<u16> {
        self.take().map(u16::from_ne_bytes)
    }

    fn address(&mut self) -> Option<IpAddr> {
        let [length] = self.take()?;
        let (taken, rest) = self.0.split_at_checked(usize::from(length))?;
        self.0 = rest;
        read_address(taken)
    }

    fn front(&mut self) -> Option<Front> {
        let [protocol] = self.take()?;
        let port = self.short()?;
        Some(Front { protocol: Protocol::of_number(protocol)?, port, address: self.address() })
    }

    fn key(&mut self) -> Option<Key> {
        let [kind] = self.take()?;
        Some(match kind {
            0 => Key::Route(Scope::Local, self.front()?),
            1 => Key::Route(Scope::Service, self.front()?),
            2 => Key::Route(Scope::External, self.front()?),
            3 => Key::Slot(self.front()?, self.short()?),
            4 => Key::Affinity(self.front()?),
            5 => Key::Restricted(self.front()?),
            6 => {
                let front = self.front()?;
                Key::SourceRange(front, Range { first: self.address()?, last: self.address()? })
            }
            7 => Key::ServiceAddress(self.address()?),
            _ => Key::Hairpin(self.address()?),
        })
    }

    fn value(&mut self) -> Option<Value> {
        let [kind] = self.take()?;
        Some(match kind {
            0 => Value::Verdict(Verdict::All(self.short()?)),
            1 => Value::Verdict(Verdict::Local(self.short()?)),
            2 => {
                let port = self.short()?;
                Value::Endpoint(self.address()?, port)
            }
            3 => Value::Verdict(Verdict::Remember(u32::from_ne_bytes(self.take()?))),
            4 => Value::Verdict(Verdict::Refuse),
            5 => Value::Verdict(Verdict::Drop),
            _ => Value::Member,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_there_is_comes_back() {
        let v4: IpAddr = "10.43.0.10".parse().unwrap();
        let v6: IpAddr = "fd43::10".parse().unwrap();
        let range = |text| Range::of_prefix(text).unwrap();
        let mut elements: Vec<Element> = Vec::new();
        for address in [None, Some(v4), Some(v6)] {
            let front = Front { address, protocol: Protocol::Sctp, port: 8080 };
            elements.extend([
                (Key::Route(Scope::Local, front), Value::Verdict(Verdict::Local(3))),
                (Key::Route(Scope::Service, front), Value::Verdict(Verdict::All(8192))),
                (Key::Route(Scope::External, front), Value::Verdict(Verdict::Refuse)),
                (Key::Route(Scope::External, front), Value::Verdict(Verdict::Drop)),
                (Key::Slot(front, 8191), Value::Endpoint(v4, 65535)),
                (Key::Slot(front, 0), Value::Endpoint(v6, 1)),
                (Key::Affinity(front), Value::Verdict(Verdict::Remember(10_800))),
                (Key::Restricted(front), Value::Member),
                (Key::SourceRange(front, range("10.0.0.0/8")), Value::Member),
                (Key::SourceRange(front, range("fd00::/8")), Value::Member),
            ]);
        }
        elements
            .extend([(Key::ServiceAddress(v6), Value::Member), (Key::Hairpin(v4), Value::Member)]);
        let packed: Packed = elements.iter().copied().collect();
        assert_eq!(packed.iter().collect::<Vec<_>>(), elements);
    }
}
