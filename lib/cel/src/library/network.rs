//! URLs, IP addresses and CIDRs.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

use ipnet::IpNet;

use super::Cost::{Scan, ScanSecond};
use super::{Function, UNIT};
use crate::context::Context;
use crate::error::{EvalError, Result};
use crate::syntax::{Url, quote};
use crate::value::{Entries, Key, Opaque, Value};

pub(crate) const URL: &str = "kubernetes.URL";
pub(crate) const IP: &str = "net.IP";
pub(crate) const CIDR: &str = "net.CIDR";

pub(super) const FUNCTIONS: &[Function] = &[
    ("isURL(string) -> bool", UNIT, |cx, a| {
        cx.allocate(a[0].size())?;
        Ok(Url::parse(a[0].as_str()?).is_ok().into())
    }),
    ("url(string) -> URL", Scan(1), |_, a| match Url::parse(a[0].as_str()?) {
        Ok(url) => Ok(Opaque::Url(Box::new(url)).into()),
        Err(why) => {
            Err(EvalError::new(format!("URL parse error during conversion from string: {why}")))
        }
    }),
    ("URL.getScheme() -> string", UNIT, |cx, a| cx.string(&url(&a[0])?.scheme)),
    ("URL.getHost() -> string", UNIT, |cx, a| cx.string(&url(&a[0])?.host)),
    ("URL.getHostname() -> string", UNIT, |cx, a| cx.string(url(&a[0])?.hostname_and_port().0)),
    ("URL.getPort() -> string", UNIT, |cx, a| cx.string(url(&a[0])?.hostname_and_port().1)),
    ("URL.getEscapedPath() -> string", UNIT, |cx, a| cx.string(&url(&a[0])?.escaped_path())),
    ("URL.getQuery() -> map<string,list<string>>", UNIT, query),
    ("isIP(string) -> bool", Scan(1), |_, a| Ok(ip(&a[0]).is_ok().into())),
    ("ip(string) -> IP", Scan(1), |_, a| Ok(Opaque::Ip(ip(&a[0])?).into())),
    ("ip.isCanonical(string) -> bool", Scan(2), |_, a| {
        Ok((ip(&a[0])?.to_string() == a[0].as_str()?).into())
    }),
    ("IP.family() -> int", UNIT, |_, a| Ok(Value::Int(if ip(&a[0])?.is_ipv4() { 4 } else { 6 }))),
    ("IP.isUnspecified() -> bool", UNIT, |_, a| Ok(ip(&a[0])?.is_unspecified().into())),
    ("IP.isLoopback() -> bool", UNIT, |_, a| Ok(ip(&a[0])?.is_loopback().into())),
    ("IP.isLinkLocalUnicast() -> bool", UNIT, |_, a| Ok(is_link_local(ip(&a[0])?).into())),
    ("IP.isLinkLocalMulticast() -> bool", UNIT, |_, a| {
        Ok(Value::Bool(match ip(&a[0])? {
            IpAddr::V4(address) => address.octets()[..3] == [224, 0, 0],
            IpAddr::V6(address) => address.segments()[0] & 0xff0f == 0xff02,
        }))
    }),
    ("IP.isGlobalUnicast() -> bool", UNIT, |_, a| {
        let address = ip(&a[0])?;
        let is_local = address.is_unspecified() || address.is_loopback() || is_link_local(address);
        Ok((!is_local && !address.is_multicast() && address != IpAddr::from([255u8; 4])).into())
    }),
    ("isCIDR(string) -> bool", Scan(1), |_, a| Ok(cidr(&a[0]).is_ok().into())),
    ("cidr(string) -> CIDR", Scan(1), |_, a| Ok(Opaque::Cidr(cidr(&a[0])?).into())),
    ("CIDR.containsIP(T) -> bool for IP string", ScanSecond, |_, a| {
        Ok(cidr(&a[0])?.contains(&ip(&a[1]).map_err(|_| EvalError::no_overload())?).into())
    }),
    ("CIDR.containsCIDR(T) -> bool for CIDR string", ScanSecond, |_, a| {
        Ok(cidr(&a[0])?.contains(&cidr(&a[1])?).into())
    }),
    ("CIDR.ip() -> IP", UNIT, |_, a| Ok(Opaque::Ip(cidr(&a[0])?.addr()).into())),
    ("CIDR.masked() -> CIDR", UNIT, |_, a| Ok(Opaque::Cidr(cidr(&a[0])?.trunc()).into())),
    ("CIDR.prefixLength() -> int", UNIT, |_, a| Ok(Value::Int(cidr(&a[0])?.prefix_len().into()))),
];

fn url<'v>(value: &'v Value<'_>) -> Result<&'v Url> {
    if let Opaque::Url(url) = value.as_opaque()? { Ok(url) } else { Err(EvalError::no_overload()) }
}

fn query<'a>(cx: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    let url = url(&args[0])?;
    cx.work(url.bytes())?;
    let mut grouped: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (name, value) in url.query_pairs() {
        cx.allocate(256)?;
        grouped.entry(name).or_default().push(value);
    }
    let mut entries = Entries::new();
    for (name, values) in grouped {
        entries.insert(Key::new(cx, Value::owned(&name))?, cx.strings(values)?);
    }
    Value::map(entries, None)
}

fn is_link_local(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    }
}

fn reject_mapped(address: IpAddr, text: &str) -> Result<()> {
    if address.to_canonical() == address {
        return Ok(());
    }
    Err(EvalError::new(format!("IPv4-mapped IPv6 address {} is not allowed", quote(text))))
}

/// An IP address, or a string that is one.
fn ip(value: &Value<'_>) -> Result<IpAddr> {
    if let Ok(Opaque::Ip(address)) = value.as_opaque() {
        return Ok(*address);
    }
    let text = value.as_str()?;
    if text.split_once('%').is_some_and(|(address, _)| address.parse::<Ipv6Addr>().is_ok()) {
        let text = quote(text);
        return Err(EvalError::new(format!("IP address {text} with zone value is not allowed")));
    }
    let address = text.parse().map_err(|why| {
        let text = quote(text);
        EvalError::new(format!(
            "IP Address {text} parse error during conversion from string: {why}"
        ))
    })?;
    reject_mapped(address, text).map(|()| address)
}

/// A CIDR, or a string that is one.
fn cidr(value: &Value<'_>) -> Result<IpNet> {
    if let Ok(Opaque::Cidr(network)) = value.as_opaque() {
        return Ok(*network);
    }
    let text = value.as_str()?;
    // `IpNet::from_str` accepts leading zeros.
    let network = text.split_once('/').and_then(|(address, length)| {
        let bits = length.parse().ok().filter(|bits: &u8| bits.to_string() == length)?;
        IpNet::new(address.parse().ok()?, bits).ok()
    });
    let network = network.ok_or_else(|| {
        let text = quote(text);
        EvalError::new(format!(
            "network address parse error during conversion from string: {text} is not a CIDR"
        ))
    })?;
    reject_mapped(network.addr(), text).map(|()| network)
}
