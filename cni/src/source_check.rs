//! `macspoofchk`: frames from a container's port with another source address than its own are dropped.
//!
//! One table of nftables' bridge family a port, named after the port's link: it is made and removed whole, whatever
//! is there, and needs no note of it elsewhere. A table whose link is gone is nobody's.

use skiff_host::program::{Program, ProgramError};
use skiff_host::rtnetlink::Netlink;

use crate::error::{CniError, kernel};
use crate::names::{mac_text, source_check_table};

/// Before everything else that looks at frames, as upstream's rules.
const PRIORITY: i32 = -300;

/// The batch that makes a port's table, in place of an older one.
pub fn render(host_veth: &str, mac: [u8; 6]) -> String {
    let (table, mac) = (source_check_table(host_veth), mac_text(&mac));
    format!(
        "{}table bridge {table} {{\n\
         \tchain prerouting {{\n\
         \t\ttype filter hook prerouting priority {PRIORITY}; policy accept;\n\
         \t\tiifname \"{host_veth}\" ether saddr != {mac} drop\n\
         \t}}\n}}\n",
        render_removal(host_veth)
    )
}

/// Made first, so that removing it never fails.
fn render_removal(host_veth: &str) -> String {
    let table = source_check_table(host_veth);
    format!("add table bridge {table}\ndelete table bridge {table}\n")
}

pub fn write(host_veth: &str, mac: [u8; 6]) -> Result<(), CniError> {
    load(&render(host_veth, mac)).map_err(failed)
}

/// Removes a port's table; none is fine too, and so is a host without the program, or a kernel without such tables,
/// where nothing was made.
pub fn remove(host_veth: &str) -> Result<(), CniError> {
    match load(&render_removal(host_veth)) {
        Err(ProgramError::Run { .. }) => Ok(()),
        Err(ProgramError::Failed { .. }) if list(host_veth).is_none() => Ok(()),
        result => result.map_err(failed),
    }
}

/// Whether a port's table is there, with its rule.
pub fn is_present(host_veth: &str) -> bool {
    list(host_veth).is_some_and(|listing| listing.contains("drop"))
}

fn list(host_veth: &str) -> Option<String> {
    Program::new("nft", ["list", "table", "bridge", &source_check_table(host_veth)]).run().ok()
}

/// Removes the tables of ports that are gone: their DEL had another configuration, or never came.
pub fn remove_orphans(netlink: &mut Netlink) -> Result<(), CniError> {
    let mut errors = Vec::new();
    for port in ports() {
        match netlink.link(&port).map_err(kernel("look up link", &port)) {
            Ok(Some(_)) => {}
            Ok(None) => errors.extend(remove(&port).err()),
            Err(error) => errors.push(error),
        }
    }
    CniError::gather(errors)
}

/// The ports that have a table.
fn ports() -> Vec<String> {
    let text = Program::new("nft", ["list", "tables", "bridge"]).run().unwrap_or_default();
    let prefix = format!("table bridge {}", source_check_table(""));
    text.lines().filter_map(|line| line.strip_prefix(&prefix)).map(str::to_owned).collect()
}

fn load(script: &str) -> Result<(), ProgramError> {
    Program::new("nft", ["-f", "-"]).input(script).run().map(drop)
}

fn failed(error: ProgramError) -> CniError {
    CniError::of_program(error, "macspoofchk needs the nftables package")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_batch() {
        let expect = "add table bridge skiff-veth01234567\n\
            delete table bridge skiff-veth01234567\n\
            table bridge skiff-veth01234567 {\n\
            \tchain prerouting {\n\
            \t\ttype filter hook prerouting priority -300; policy accept;\n\
            \t\tiifname \"veth01234567\" ether saddr != 02:00:00:00:00:01 drop\n\
            \t}\n}\n";
        assert_eq!(render("veth01234567", [2, 0, 0, 0, 0, 1]), expect);
    }
}
