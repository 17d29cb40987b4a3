//! The proxy modes and the IPVS schedulers.

use std::fmt;
use std::str::FromStr;

/// How connections to services reach their endpoints.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// nftables where the kernel and the nft program have what it takes, else iptables.
    #[default]
    Auto,
    /// Constant rules, and maps of services.
    Nftables,
    /// Through `iptables-restore`; what every host has.
    Iptables,
    /// The kernel's load balancer.
    Ipvs,
    /// A relay in this process.
    Userspace,
}

impl Mode {
    pub const ALL: [Mode; 5] =
        [Mode::Auto, Mode::Nftables, Mode::Iptables, Mode::Ipvs, Mode::Userspace];

    /// Whether rules translate what is sent to 127.0.0.1, for which the kernel has to route it.
    pub fn routes_loopback(self) -> bool {
        !matches!(self, Mode::Ipvs | Mode::Userspace)
    }

    fn name(self) -> &'static str {
        match self {
            Mode::Auto => "auto",
            Mode::Nftables => "nftables",
            Mode::Iptables => "iptables",
            Mode::Ipvs => "ipvs",
            Mode::Userspace => "userspace",
        }
    }
}

impl FromStr for Mode {
    type Err = String;

    fn from_str(text: &str) -> Result<Mode, String> {
        Mode::ALL.into_iter().find(|mode| mode.name() == text).ok_or_else(|| {
            let known = Mode::ALL.map(Mode::name).join(", ");
            format!("proxy mode {text:?} is not available; use one of {known}")
        })
    }
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// How a virtual server chooses, by the kernel's names.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Scheduler {
    /// Round robin.
    #[default]
    Rr,
    Wrr,
    /// Least connections.
    Lc,
    Wlc,
    /// By the client's address.
    Sh,
    /// By the client's address and port, and few move when endpoints change (Maglev).
    Mh,
}

impl Scheduler {
    pub const ALL: [Scheduler; 6] = [
        Scheduler::Rr,
        Scheduler::Wrr,
        Scheduler::Lc,
        Scheduler::Wlc,
        Scheduler::Sh,
        Scheduler::Mh,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Scheduler::Rr => "rr",
            Scheduler::Wrr => "wrr",
            Scheduler::Lc => "lc",
            Scheduler::Wlc => "wlc",
            Scheduler::Sh => "sh",
            Scheduler::Mh => "mh",
        }
    }
}

impl FromStr for Scheduler {
    type Err = String;

    fn from_str(text: &str) -> Result<Scheduler, String> {
        Scheduler::ALL.into_iter().find(|scheduler| scheduler.name() == text).ok_or_else(|| {
            let known = Scheduler::ALL.map(Scheduler::name).join(", ");
            format!("IPVS scheduler {text:?} is not known; use one of {known}")
        })
    }
}
