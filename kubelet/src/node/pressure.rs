//! When a node is short of memory, disk or processes: upstream's hard eviction thresholds, as
//! `--eviction-hard` has them. Pure.

use std::fmt;
use std::str::FromStr;

use skiff_proto::Quantity;

use super::facts::Room;

/// Upstream's defaults. An image store of its own (`imagefs`) does not exist here.
const DEFAULT: &str =
    "memory.available<100Mi,nodefs.available<10%,nodefs.inodesFree<5%,pid.available<5%";

/// What is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Signal {
    Memory,
    Disk,
    Inodes,
    Pids,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Amount {
    Absolute(i64),
    /// Of what the machine has in all.
    Percent(f64),
}

/// `memory.available<100Mi,nodefs.available<10%`: below one of these the node is under pressure.
#[derive(Debug, Clone, PartialEq)]
pub struct Thresholds(Vec<(Signal, Amount)>);

impl Default for Thresholds {
    fn default() -> Self {
        DEFAULT.parse().unwrap_or(Self(Vec::new()))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}: write thresholds as memory.available<100Mi,nodefs.available<10%")]
pub struct ThresholdError(String);

impl FromStr for Thresholds {
    type Err = ThresholdError;

    /// An empty text has no thresholds: the node is never under pressure.
    fn from_str(text: &str) -> Result<Self, ThresholdError> {
        let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
        parts.map(threshold).collect::<Result<_, _>>().map(Self)
    }
}

fn threshold(text: &str) -> Result<(Signal, Amount), ThresholdError> {
    let wrong = |why: &str| ThresholdError(format!("{text:?} {why}"));
    let (signal, amount) = text.split_once('<').ok_or_else(|| wrong("has no '<'"))?;
    let signal = match signal {
        "memory.available" => Signal::Memory,
        // Images and volumes share a file system.
        "nodefs.available" | "imagefs.available" => Signal::Disk,
        "nodefs.inodesFree" | "imagefs.inodesFree" => Signal::Inodes,
        "pid.available" => Signal::Pids,
        _ => return Err(wrong("names an unknown signal")),
    };
    let amount = match amount.strip_suffix('%') {
        Some(number) => {
            let percent = number.parse().ok().filter(|p| (0.0..=100.0).contains(p));
            Amount::Percent(percent.ok_or_else(|| wrong("needs a percentage from 0 to 100"))?)
        }
        None => {
            let quantity = Quantity::parse(amount).filter(|q| !q.is_negative());
            Amount::Absolute(quantity.ok_or_else(|| wrong("has an invalid quantity"))?.value())
        }
    };
    Ok((signal, amount))
}

/// What a node is short of, each with the figures that say so.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pressure {
    pub memory: Option<String>,
    pub disk: Option<String>,
    pub pids: Option<String>,
}

impl Thresholds {
    pub fn pressure(&self, room: &Room, memory_bytes: i64) -> Pressure {
        let mut pressure = Pressure::default();
        for (signal, amount) in &self.0 {
            let (left, all, what) = match signal {
                Signal::Memory => (room.memory_available_bytes, memory_bytes, "bytes of memory"),
                Signal::Disk => (room.disk_available_bytes, room.disk_total_bytes, "bytes of disk"),
                Signal::Inodes => (number(room.inodes_free), number(room.inodes_total), "inodes"),
                Signal::Pids => (room.pids_max - room.pids_used, room.pids_max, "process ids"),
            };
            let least = match amount {
                Amount::Absolute(least) => *least,
                Amount::Percent(percent) => (all as f64 * percent / 100.0) as i64,
            };
            // Some file systems count no inodes.
            if all == 0 || left >= least {
                continue;
            }
            let said = format!("{left} of {all} {what} are free, {self} requires {least}");
            match signal {
                Signal::Memory => pressure.memory = Some(said),
                Signal::Disk | Signal::Inodes => pressure.disk = Some(said),
                Signal::Pids => pressure.pids = Some(said),
            }
        }
        pressure
    }
}

fn number(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

/// As it was written.
impl fmt::Display for Thresholds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (signal, amount)) in self.0.iter().enumerate() {
            let signal = match signal {
                Signal::Memory => "memory.available",
                Signal::Disk => "nodefs.available",
                Signal::Inodes => "nodefs.inodesFree",
                Signal::Pids => "pid.available",
            };
            let comma = if at == 0 { "" } else { "," };
            match amount {
                Amount::Absolute(least) => {
                    write!(f, "{comma}{signal}<{}", Quantity::from_bytes(*least))?;
                }
                Amount::Percent(percent) => write!(f, "{comma}{signal}<{percent}%")?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thresholds_are_read_and_written_as_upstream_does() {
        let read = |text: &str| text.parse::<Thresholds>().map(|t| t.to_string());
        assert_eq!(Thresholds::default().to_string(), DEFAULT);
        assert_eq!(
            read("nodefs.available<1Gi, pid.available<7.5%").as_deref(),
            Ok("nodefs.available<1Gi,pid.available<7.5%")
        );
        assert_eq!(read("").as_deref(), Ok(""));
        for (text, why) in [
            ("memory.available", "no '<'"),
            ("cpu.available<5%", "an unknown signal"),
            ("nodefs.available<101%", "percentage"),
            ("nodefs.available<much", "quantity"),
        ] {
            assert!(read(text).expect_err("refused").to_string().contains(why), "{text}");
        }
    }

    #[test]
    fn a_node_is_short_of_what_is_below_its_threshold() {
        let room = Room {
            memory_available_bytes: 200 << 20,
            disk_total_bytes: 1000,
            disk_available_bytes: 99,
            inodes_total: 0,
            inodes_free: 0,
            pids_used: 10,
            pids_max: 1000,
        };
        let pressure =
            |text: &str| text.parse::<Thresholds>().expect("reads").pressure(&room, 1 << 30);
        let short = Thresholds::default().pressure(&room, 1 << 30);
        assert_eq!((short.memory, short.pids), (None, None));
        assert!(short.disk.is_some_and(|why| why.starts_with("99 of 1000 bytes of disk are free")));
        assert_eq!(pressure(""), Pressure::default());
        assert!(pressure("memory.available<30%").memory.is_some());
        assert_eq!(pressure("nodefs.available<9%").disk, None);
    }
}
