//! An upstream as a configuration names it: `9.9.9.9`, `10.0.0.53:5353`, `tcp://10.0.0.53`,
//! `tls://9.9.9.9#dns.quad9.net`.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

const PORT: u16 = 53;
const TLS_PORT: u16 = 853;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Server {
    pub address: SocketAddr,
    pub transport: Transport,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Transport {
    /// And by TCP what does not fit.
    Udp,
    Tcp,
    /// RFC 7858; the name or address that its certificate must have.
    Tls(String),
}

impl Server {
    pub fn plain(address: IpAddr) -> Self {
        Self { address: SocketAddr::new(address, PORT), transport: Transport::Udp }
    }
}

impl FromStr for Server {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("udp", text));
        let (place, name) = rest.split_once('#').unwrap_or((rest, ""));
        let port = if scheme == "tls" { TLS_PORT } else { PORT };
        let address = place.parse().ok().or_else(|| {
            let bare = place.trim_start_matches('[').trim_end_matches(']');
            Some(SocketAddr::new(bare.parse().ok()?, port))
        });
        let address = address.ok_or_else(|| {
            format!("{text:?} is not a server address such as 9.9.9.9, 10.0.0.53:5353 or tls://9.9.9.9#NAME")
        })?;
        let transport = match scheme {
            "udp" => Transport::Udp,
            "tcp" => Transport::Tcp,
            "tls" if name.is_empty() => Transport::Tls(address.ip().to_string()),
            "tls" => Transport::Tls(name.to_owned()),
            other => return Err(format!("{text:?}: {other} is not one of udp, tcp, tls")),
        };
        if !name.is_empty() && scheme != "tls" {
            return Err(format!("{text:?}: #NAME is only valid with tls://"));
        }
        Ok(Self { address, transport })
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.transport {
            Transport::Udp => write!(f, "{}", self.address),
            Transport::Tcp => write!(f, "tcp://{}", self.address),
            Transport::Tls(name) => write!(f, "tls://{}#{name}", self.address),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forms() {
        for (text, full) in [
            ("9.9.9.9", "9.9.9.9:53"),
            ("10.0.0.53:5353", "10.0.0.53:5353"),
            ("fd00::53", "[fd00::53]:53"),
            ("tcp://[fd00::53]", "tcp://[fd00::53]:53"),
            ("tls://9.9.9.9#dns.quad9.net", "tls://9.9.9.9:853#dns.quad9.net"),
            ("tls://9.9.9.9", "tls://9.9.9.9:853#9.9.9.9"),
        ] {
            assert_eq!(text.parse::<Server>().map(|server| server.to_string()), Ok(full.into()));
        }
        for text in ["", "dns.quad9.net", "https://9.9.9.9", "9.9.9.9#a", "9.9.9.9:x"] {
            assert!(text.parse::<Server>().is_err(), "{text}");
        }
    }
}
