//! Access to the host: its files, programs and network configuration. Everything here blocks.
//! Only [`file`] builds on systems other than Linux.
//!
//! | Module | Use it to |
//! |---|---|
//! | [`file`] | Replace a file atomically, with a stated durability |
//! | `tree` | Walk or delete a directory, without following a link or crossing a mount |
//! | `limits` | Raise the limit of open files |
//! | `disk` | Check that the disk of a directory is mounted, and flush it |
//! | `program` | Run a program with a timeout |
//! | `netns` | Run work in another network namespace |
//! | `rtnetlink` | Read and change links, addresses and routes (feature `netlink`) |
//! | `netlink` | Exchange raw messages of other netlink protocols (feature `netlink`) |

#[cfg(target_os = "linux")]
pub mod disk;
pub mod file;
#[cfg(target_os = "linux")]
pub mod limits;
#[cfg(all(target_os = "linux", feature = "netlink"))]
pub mod netlink;
#[cfg(target_os = "linux")]
pub mod netns;
#[cfg(target_os = "linux")]
pub mod program;
#[cfg(all(target_os = "linux", feature = "netlink"))]
pub mod rtnetlink;
#[cfg(target_os = "linux")]
pub mod tree;
