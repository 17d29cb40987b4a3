//! A name looked up as a program in a pod does it: in the pod's hosts file, and then by its resolv.conf, one question
//! after the other.
//!
//! Source: hosts(5), resolv.conf(5) for the order, RFC 1035 for the messages.

use std::io;
use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

use skiff_proto::model::TracedLookup;

pub const HOSTS: &str = "/etc/hosts";
const PATIENCE: Duration = Duration::from_millis(1500);
/// As the C library has them.
const MOST_SERVERS: usize = 3;
const MOST_SUFFIXES: usize = 6;
pub const DNS_PORT: u16 = 53;
const ADDRESS: u16 = 1;
const ADDRESS_6: u16 = 28;
const INTERNET: u16 = 1;

/// The parts of a resolv.conf that matter here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Resolver {
    servers: Vec<IpAddr>,
    suffixes: Vec<String>,
    /// A name with that many dots is looked up as it is first.
    dots: usize,
}

impl Resolver {
    pub fn read(text: &str) -> Resolver {
        let mut resolver = Resolver { servers: Vec::new(), suffixes: Vec::new(), dots: 1 };
        for line in text.lines() {
            let mut words = line.split_whitespace();
            match words.next() {
                Some("nameserver") => {
                    resolver.servers.extend(words.next().and_then(|ip| ip.parse::<IpAddr>().ok()));
                }
                Some("search" | "domain") => {
                    resolver.suffixes = words.take(MOST_SUFFIXES).map(str::to_owned).collect();
                }
                Some("options") => {
                    let dots = words.find_map(|word| word.strip_prefix("ndots:")?.parse().ok());
                    resolver.dots = dots.unwrap_or(resolver.dots);
                }
                _ => {}
            }
        }
        resolver.servers.truncate(MOST_SERVERS);
        resolver
    }

    /// What is asked for, in turn, until there is an answer.
    fn names(&self, name: &str) -> Vec<String> {
        if let Some(whole) = name.strip_suffix('.') {
            return vec![whole.to_owned()];
        }
        let mut names: Vec<String> =
            self.suffixes.iter().map(|suffix| format!("{name}.{suffix}")).collect();
        let first = name.matches('.').count() >= self.dots;
        names.insert(if first { 0 } else { names.len() }, name.to_owned());
        names
    }
}

/// What a hosts file says of a name. Where it says something, no name server is asked.
pub fn in_hosts(hosts: &str, name: &str) -> Option<TracedLookup> {
    let address = |line: &str| {
        let mut words = line.split('#').next()?.split_whitespace();
        let address: IpAddr = words.next()?.parse().ok()?;
        words.any(|known| known.eq_ignore_ascii_case(name)).then(|| address.to_string())
    };
    let addresses: Vec<String> = hosts.lines().filter_map(address).collect();
    let (name, server) = (name.to_owned(), HOSTS.to_owned());
    (!addresses.is_empty()).then(|| TracedLookup { name, server, addresses, fault: String::new() })
}

/// Each question that was asked. The last one has the answer, if there is any.
pub fn look_up(resolver: &Resolver, name: &str) -> Vec<TracedLookup> {
    let mut lookups = Vec::new();
    for name in resolver.names(name) {
        let mut lookup = TracedLookup { name, ..TracedLookup::default() };
        let mut is_answered = false;
        for server in &resolver.servers {
            lookup.server = server.to_string();
            match ask(*server, &lookup.name) {
                Ok((addresses, fault)) => {
                    lookup.addresses = addresses.iter().map(IpAddr::to_string).collect();
                    lookup.fault = fault;
                    is_answered = true;
                    break;
                }
                Err(why) => lookup.fault = why.to_string(),
            }
        }
        let found = !lookup.addresses.is_empty();
        lookups.push(lookup);
        // The C library also stops searching when no server answers.
        if found || !is_answered {
            break;
        }
    }
    lookups
}

fn ask(server: IpAddr, name: &str) -> io::Result<(Vec<IpAddr>, String)> {
    let any = if server.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let socket = UdpSocket::bind(any)?;
    socket.connect((server, DNS_PORT))?;
    socket.set_read_timeout(Some(PATIENCE))?;
    let mut answer = [0; 1500];
    for kind in [ADDRESS, ADDRESS_6] {
        socket.send(&question(name, kind).ok_or(io::ErrorKind::InvalidInput)?)?;
        let length = socket.recv(&mut answer).map_err(|why| match why.kind() {
            io::ErrorKind::WouldBlock => io::Error::other("no response"),
            _ => why,
        })?;
        let (addresses, fault) = read(&answer[..length]).ok_or(io::ErrorKind::InvalidData)?;
        if !addresses.is_empty() || !fault.is_empty() {
            return Ok((addresses, fault));
        }
    }
    Ok((Vec::new(), "no address".to_owned()))
}

fn question(name: &str, kind: u16) -> Option<Vec<u8>> {
    // Id, recursion desired, one question.
    let mut message = vec![0x5f, kind as u8, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.') {
        let length = u8::try_from(label.len()).ok().filter(|length| (1..64).contains(length))?;
        message.push(length);
        message.extend(label.as_bytes());
    }
    message.push(0);
    message.extend(kind.to_be_bytes());
    message.extend(INTERNET.to_be_bytes());
    Some(message)
}

/// The addresses of an answer, or what its code says.
fn read(message: &[u8]) -> Option<(Vec<IpAddr>, String)> {
    let word = |at: usize| Some(u16::from_be_bytes(message.get(at..at + 2)?.try_into().ok()?));
    let fault = match message.get(3)? & 0xf {
        0 => String::new(),
        2 => "SERVFAIL".to_owned(),
        3 => "NXDOMAIN".to_owned(),
        5 => "REFUSED".to_owned(),
        code => format!("code {code}"),
    };
    let mut at = 12;
    for _ in 0..word(4)? {
        at = behind_name(message, at)? + 4;
    }
    let mut addresses = Vec::new();
    for _ in 0..word(6)? {
        at = behind_name(message, at)?;
        let (kind, length) = (word(at)?, usize::from(word(at + 8)?));
        let data = message.get(at + 10..at + 10 + length)?;
        if matches!(kind, ADDRESS | ADDRESS_6) {
            addresses.extend(crate::backend::nftables::wire::read_address(data));
        }
        at += 10 + length;
    }
    Some((addresses, fault))
}

fn behind_name(message: &[u8], mut at: usize) -> Option<usize> {
    loop {
        match *message.get(at)? {
            0 => return Some(at + 1),
            // The rest stands elsewhere.
            pointer if pointer >= 0xc0 => return Some(at + 2),
            length => at += usize::from(length) + 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_tried_in_the_c_librarys_order() {
        let text = "search shop.svc.cluster.local svc.cluster.local\nnameserver 10.43.0.10\noptions ndots:2\n";
        let resolver = Resolver::read(text);
        assert_eq!(resolver.servers, ["10.43.0.10".parse::<IpAddr>().unwrap()]);
        let names = |name| resolver.names(name).join(" ");
        assert_eq!(names("web"), "web.shop.svc.cluster.local web.svc.cluster.local web");
        assert_eq!(names("a.b.c"), "a.b.c a.b.c.shop.svc.cluster.local a.b.c.svc.cluster.local");
        assert_eq!(names("web."), "web");
    }

    #[test]
    fn names_of_a_hosts_file() {
        let hosts = "# 10.0.0.1 db\n127.0.0.1\tlocalhost\n::1 localhost ip6-localhost\n192.0.2.7 a DB # old\n";
        let told = |name| in_hosts(hosts, name).map(|found| found.addresses.join(" "));
        assert_eq!(told("localhost").as_deref(), Some("127.0.0.1 ::1"));
        assert_eq!(told("db").as_deref(), Some("192.0.2.7"));
        assert_eq!(told("old"), None);
    }

    #[test]
    fn answers() {
        let mut message = question("web.demo", ADDRESS).unwrap();
        message[7] = 1;
        message.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 5, 0, 4, 10, 43, 0, 10]);
        let address: IpAddr = "10.43.0.10".parse().unwrap();
        assert_eq!(read(&message), Some((vec![address], String::new())));
        // Cut anywhere it is an error or less, and never a panic.
        (0..message.len()).for_each(|end| drop(read(&message[..end])));
        message[3] = 3;
        message[7] = 0;
        assert_eq!(read(&message), Some((Vec::new(), "NXDOMAIN".to_owned())));
        assert_eq!(question("a..b", ADDRESS), None);
    }
}
