//! Traffic control over netlink: queueing disciplines (qdiscs) and filters.
//!
//! Source: linux/rtnetlink.h, linux/pkt_sched.h and linux/pkt_cls.h.

use std::collections::HashMap;
use std::io;

use skiff_host::netlink::{Connection, attribute, ignore, nested, plain, protocols};

const CREATE_OR_REPLACE: u16 = (libc::NLM_F_CREATE | libc::NLM_F_REPLACE) as u16;
const CREATE_NEW: u16 = (libc::NLM_F_CREATE | libc::NLM_F_EXCL) as u16;
const HEADER_BYTES: usize = 20;
/// The parent of a link's main qdisc.
pub const ROOT: u32 = 0xffff_ffff;
/// The parent and the handle of `clsact`. The older `ingress` qdisc has the same, so a link can have only one of them.
const CLSACT_PARENT: u32 = 0xffff_fff1;
const CLSACT_HANDLE: u32 = 0xffff_0000;

/// The direction of a filter, as the link sees it. A pod's packets are ingress at the host's end of its veth pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hook {
    Ingress,
    Egress,
}

/// Identifies a filter of a link's `clsact` qdisc. It applies to all protocols.
#[derive(Clone, Copy, Debug)]
pub struct Filter {
    pub link: u32,
    pub hook: Hook,
    /// Lower numbers run first. Filters with the same priority must be of the same kind.
    pub priority: u16,
    /// With 0, the kernel chooses one and adds a filter instead of replacing it.
    pub handle: u32,
    pub kind: &'static str,
}

impl Filter {
    fn header(&self) -> Vec<u8> {
        let minor = if self.hook == Hook::Ingress { 0xfff2 } else { 0xfff3 };
        let protocol = (libc::ETH_P_ALL as u16).to_be();
        let info = u32::from(self.priority) << 16 | u32::from(protocol);
        header(self.link, self.handle, CLSACT_HANDLE | minor, info)
    }
}

/// A connection in the network namespace of the thread that opened it. The kernel reports a missing kind of qdisc or
/// filter as `NotFound`.
pub struct TrafficControl(Connection);

impl TrafficControl {
    pub fn open() -> io::Result<TrafficControl> {
        Connection::open(protocols::NETLINK_ROUTE).map(TrafficControl)
    }

    /// Adds a qdisc, or replaces the one with this parent.
    pub fn set_qdisc(
        &mut self,
        link: u32,
        (parent, handle): (u32, u32),
        kind: &str,
        options: &[u8],
    ) -> io::Result<()> {
        let attributes = [kind_attribute(kind), nested(libc::TCA_OPTIONS, options)].concat();
        let header = header(link, handle, parent, 0);
        self.0.command(libc::RTM_NEWQDISC, CREATE_OR_REPLACE, &header, &attributes)
    }

    /// Adds the qdisc that holds filters, unless the link has it. Fails with `AlreadyExists` if the link has an `ingress`
    /// qdisc, which upstream's bandwidth plugin adds for an egress limit. That one would apply filters of both directions
    /// to incoming packets.
    pub fn add_clsact(&mut self, link: u32) -> io::Result<()> {
        let header = header(link, CLSACT_HANDLE, CLSACT_PARENT, 0);
        match self.0.command(libc::RTM_NEWQDISC, CREATE_NEW, &header, &kind_attribute("clsact")) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                if self.has_qdisc(link, "clsact")? { Ok(()) } else { Err(error) }
            }
            added => added,
        }
    }

    pub fn has_qdisc(&mut self, link: u32, wanted: &str) -> io::Result<bool> {
        let (mut found, wanted) = (false, [wanted.as_bytes(), &[0]].concat());
        self.0.dump(libc::RTM_GETQDISC, &header(link, 0, 0, 0), &[], |body| {
            let kind = body.get(HEADER_BYTES..).and_then(|rest| attribute(rest, libc::TCA_KIND));
            found |= body.get(4..8) == Some(&link.to_ne_bytes()) && kind == Some(&wanted);
        })?;
        Ok(found)
    }

    /// How many packets the filters of each link have dropped. The counters wrap around.
    pub fn filter_drops(&mut self) -> io::Result<HashMap<u32, u32>> {
        let number = |bytes: &[u8], offset: usize| {
            Some(u32::from_ne_bytes(*bytes.get(offset..)?.first_chunk()?))
        };
        let read = |body: &[u8]| {
            if number(body, 12)? != CLSACT_PARENT {
                return None;
            }
            // A `struct tc_stats` has the bytes, the packets and then the drops.
            let statistics = attribute(body.get(HEADER_BYTES..)?, libc::TCA_STATS)?;
            Some((number(body, 4)?, number(statistics, 12)?))
        };
        let mut drops = HashMap::new();
        self.0
            .dump(libc::RTM_GETQDISC, &header(0, 0, 0, 0), &[], |body| drops.extend(read(body)))?;
        Ok(drops)
    }

    /// Adds a filter, or replaces it atomically.
    pub fn set_filter(&mut self, filter: Filter, options: &[u8]) -> io::Result<()> {
        let attributes = [kind_attribute(filter.kind), nested(libc::TCA_OPTIONS, options)].concat();
        self.0.command(libc::RTM_NEWTFILTER, CREATE_OR_REPLACE, &filter.header(), &attributes)
    }

    /// It is not an error if the filter or the qdisc does not exist.
    pub fn remove_filter(&mut self, filter: Filter) -> io::Result<()> {
        let kind = kind_attribute(filter.kind);
        let removed = self.0.command(libc::RTM_DELTFILTER, 0, &filter.header(), &kind);
        ignore(&[libc::ENOENT, libc::EINVAL], removed)
    }
}

/// A `struct tcmsg`.
fn header(link: u32, handle: u32, parent: u32, info: u32) -> Vec<u8> {
    [0, link, handle, parent, info].into_iter().flat_map(u32::to_ne_bytes).collect()
}

fn kind_attribute(kind: &str) -> Vec<u8> {
    plain(libc::TCA_KIND, &[kind.as_bytes(), &[0]].concat())
}
