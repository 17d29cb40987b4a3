//! Access to the host: its files, programs and network configuration. Everything here blocks.
//! Only [`file`] builds on systems other than Linux.
//!
//! | Module | Use it to |
//! |---|---|
//! | [`file`] | Replace a file atomically, at once or in pieces, with a stated durability |
//! | `tree` | Walk or delete a directory, without following a link or crossing a mount |
//! | `limits` | Raise the limit of open files |
//! | `disk` | Check that the disk of a directory is mounted, and flush it |
//! | `disk_usage` | Measure a directory tree |
//! | `reclaimable` | Share how much disk space this process can free |
//! | `mounts` | Read the mount table, and create or remove mounts |
//! | `cgroup` | Find the cgroup hierarchies, and remove a cgroup |
//! | `rootless` | Find out which IDs and cgroup controllers a user namespace lacks |
//! | `program` | Run a program with a timeout |
//! | `netns` | Run work in another network namespace |
//! | `source_address` | Find the host's stable address on a route |
//! | `iptables` | Compare written iptables rules with listed ones |
//! | `rtnetlink` | Read and change links, addresses and routes (feature `netlink`) |
//! | `netfilter`, `nftables` | Read and change nftables without the `nft` program (feature `netlink`) |
//! | `netlink` | Exchange raw messages of other netlink protocols (feature `netlink`) |

#[cfg(target_os = "linux")]
pub mod cgroup;
#[cfg(target_os = "linux")]
pub mod disk;
#[cfg(target_os = "linux")]
pub mod disk_usage;
pub mod file;
#[cfg(target_os = "linux")]
pub mod iptables;
#[cfg(target_os = "linux")]
pub mod limits;
#[cfg(target_os = "linux")]
pub mod mounts;
#[cfg(all(target_os = "linux", feature = "netlink"))]
pub mod netfilter;
#[cfg(all(target_os = "linux", feature = "netlink"))]
pub mod netlink;
#[cfg(target_os = "linux")]
pub mod netns;
#[cfg(all(target_os = "linux", feature = "netlink"))]
pub mod nftables;
#[cfg(target_os = "linux")]
pub mod program;
#[cfg(target_os = "linux")]
pub mod reclaimable;
#[cfg(target_os = "linux")]
pub mod rootless;
#[cfg(all(target_os = "linux", feature = "netlink"))]
pub mod rtnetlink;
#[cfg(target_os = "linux")]
pub mod source_address;
#[cfg(target_os = "linux")]
pub mod tree;
