//! Eviction thresholds and reserved resources, in the syntax of upstream's flags. Pure.

use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

pub use skiff_kit::amount::Amount;
use skiff_proto::Quantity;
use skiff_proto::go_duration::GoDuration;

use crate::host::capacity::{Machine, NodeSize};

const DEFAULT_HARD: &str = "memory.available<100Mi,nodefs.available<10%,nodefs.inodesFree<5%,\
    imagefs.available<10%,imagefs.inodesFree<5%,pid.available<5%";

#[derive(Debug, Clone, PartialEq)]
pub struct Settings {
    pub hard: Thresholds,
    pub soft: Thresholds,
    pub soft_grace_periods: GracePeriods,
    /// Caps a pod's termination grace period in a soft eviction.
    pub max_pod_grace_period: Duration,
    pub minimum_reclaim: MinimumReclaim,
    /// How long a node condition outlasts its cause.
    pub transition_period: Duration,
    pub system_reserved: Resources,
    pub kube_reserved: Resources,
    /// Whether the cgroup of all pods is limited to what is not reserved.
    pub enforce_allocatable: bool,
    /// A directory on the file system of images and writable layers, if it may differ from the
    /// kubelet's.
    pub image_dir: Option<PathBuf>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            hard: DEFAULT_HARD.parse().unwrap_or_default(),
            soft: Thresholds::default(),
            soft_grace_periods: GracePeriods::default(),
            max_pod_grace_period: Duration::ZERO,
            minimum_reclaim: MinimumReclaim::default(),
            transition_period: Duration::from_secs(300),
            system_reserved: Resources::default(),
            kube_reserved: Resources::default(),
            enforce_allocatable: true,
            image_dir: None,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SettingsError {
    #[error("{entry:?} has no '{separator}'")]
    Separator { entry: String, separator: char },
    #[error("unknown signal {0:?}; valid signals: {names}", names = Signal::CONFIGURABLE.map(Signal::name).join(", "))]
    Signal(String),
    #[error("unknown resource {0:?}; valid resources: cpu, memory, ephemeral-storage, pid")]
    Resource(String),
    #[error("{0:?} is not a percentage from 0% to 100%")]
    Percentage(String),
    #[error("{0:?} is not a non-negative quantity such as 100Mi")]
    Quantity(String),
    #[error("{0:?} is not a non-negative duration such as 1m30s")]
    Duration(String),
    #[error("needs a grace period for {0} in --eviction-soft-grace-period")]
    NoGracePeriod(&'static str),
}

/// What a threshold measures. Evictions handle signals in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Signal {
    Memory,
    /// What is left of the limit on the cgroup of all pods.
    AllocatableMemory,
    Pids,
    NodeFs,
    NodeFsInodes,
    ImageFs,
    ImageFsInodes,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource {
    Memory,
    Storage,
    Inodes,
    Pids,
}

impl Signal {
    const CONFIGURABLE: [Self; 6] = [
        Self::Memory,
        Self::NodeFs,
        Self::NodeFsInodes,
        Self::ImageFs,
        Self::ImageFsInodes,
        Self::Pids,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory.available",
            Self::AllocatableMemory => "allocatableMemory.available",
            Self::Pids => "pid.available",
            Self::NodeFs => "nodefs.available",
            Self::NodeFsInodes => "nodefs.inodesFree",
            Self::ImageFs => "imagefs.available",
            Self::ImageFsInodes => "imagefs.inodesFree",
        }
    }

    pub fn resource(self) -> Resource {
        match self {
            Self::Memory | Self::AllocatableMemory => Resource::Memory,
            Self::Pids => Resource::Pids,
            Self::NodeFs | Self::ImageFs => Resource::Storage,
            Self::NodeFsInodes | Self::ImageFsInodes => Resource::Inodes,
        }
    }

    pub fn pressure(self) -> Pressure {
        match self.resource() {
            Resource::Memory => Pressure::Memory,
            Resource::Storage | Resource::Inodes => Pressure::Disk,
            Resource::Pids => Pressure::Pid,
        }
    }
}

impl Resource {
    pub fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Storage => "ephemeral-storage",
            Self::Inodes => "inodes",
            Self::Pids => "pids",
        }
    }

    pub fn quantity(self, amount: i64) -> Quantity {
        match self {
            Self::Memory | Self::Storage => Quantity::from_bytes(amount),
            Self::Inodes | Self::Pids => Quantity::from_value(amount),
        }
    }
}

/// One threshold with all its settings.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Threshold {
    pub signal: Signal,
    pub amount: Amount,
    /// Zero for a hard threshold.
    pub grace_period: Duration,
    pub minimum_reclaim: Amount,
}

/// `memory.available<100Mi,nodefs.available<10%`
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Thresholds(pub(crate) Vec<(Signal, Amount)>);

/// `memory.available=1m30s`
#[derive(Debug, Clone, Default, PartialEq)]
pub struct GracePeriods(pub(crate) Vec<(Signal, Duration)>);

/// `nodefs.available=500Mi`
#[derive(Debug, Clone, Default, PartialEq)]
pub struct MinimumReclaim(pub(crate) Vec<(Signal, Amount)>);

/// `cpu=200m,memory=500Mi,ephemeral-storage=1Gi,pid=1000`
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Resources {
    pub milli_cpu: i64,
    pub memory_bytes: i64,
    pub storage_bytes: i64,
    pub pids: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    Memory,
    Disk,
    Pid,
}

impl Pressure {
    pub const ALL: [Self; 3] = [Self::Memory, Self::Disk, Self::Pid];

    /// The type of the node condition.
    pub fn name(self) -> &'static str {
        match self {
            Self::Memory => "MemoryPressure",
            Self::Disk => "DiskPressure",
            Self::Pid => "PIDPressure",
        }
    }

    /// The reason of the Event for a transition.
    pub fn event(self, on: bool) -> &'static str {
        match (self, on) {
            (Self::Memory, true) => "NodeHasInsufficientMemory",
            (Self::Memory, false) => "NodeHasSufficientMemory",
            (Self::Disk, true) => "NodeHasDiskPressure",
            (Self::Disk, false) => "NodeHasNoDiskPressure",
            (Self::Pid, true) => "NodeHasInsufficientPID",
            (Self::Pid, false) => "NodeHasSufficientPID",
        }
    }
}

impl From<Resources> for NodeSize {
    fn from(resources: Resources) -> Self {
        let Resources { milli_cpu, memory_bytes, storage_bytes, .. } = resources;
        Self { milli_cpu, memory_bytes, storage_bytes }
    }
}

impl From<&Machine> for Resources {
    fn from(machine: &Machine) -> Self {
        Self {
            milli_cpu: i64::from(machine.cpus) * 1000,
            memory_bytes: machine.memory_bytes,
            storage_bytes: machine.disk_bytes,
            pids: machine.pids,
        }
    }
}

impl Resources {
    /// No amount falls below zero.
    fn minus(self, other: Self) -> Self {
        let minus = |a: i64, b: i64| a.saturating_sub(b).max(0);
        Self {
            milli_cpu: minus(self.milli_cpu, other.milli_cpu),
            memory_bytes: minus(self.memory_bytes, other.memory_bytes),
            storage_bytes: minus(self.storage_bytes, other.storage_bytes),
            pids: minus(self.pids, other.pids),
        }
    }
}

impl Settings {
    pub fn validate(&self) -> Result<(), SettingsError> {
        let mut signals = self.soft.0.iter().map(|(signal, _)| *signal);
        match signals.find(|signal| lookup(&self.soft_grace_periods.0, *signal).is_none()) {
            Some(signal) => Err(SettingsError::NoGracePeriod(signal.name())),
            None => Ok(()),
        }
    }

    /// A hard memory threshold also applies to the cgroup of all pods, if that is limited.
    pub fn thresholds(&self) -> Vec<Threshold> {
        let threshold = |(signal, amount): (Signal, Amount), grace_period| Threshold {
            signal,
            amount,
            grace_period,
            minimum_reclaim: lookup(&self.minimum_reclaim.0, signal).unwrap_or(Amount::Absolute(0)),
        };
        let hard = self.hard.0.iter().map(|entry| threshold(*entry, Duration::ZERO));
        let allocatable = hard
            .clone()
            .filter(|hard| hard.signal == Signal::Memory && self.enforce_allocatable)
            .map(|hard| Threshold { signal: Signal::AllocatableMemory, ..hard });
        let soft = self.soft.0.iter().filter_map(|entry| {
            Some(threshold(*entry, lookup(&self.soft_grace_periods.0, entry.0)?))
        });
        hard.chain(allocatable).chain(soft).collect()
    }

    /// The thresholds of file systems, each with a directory on the one that it watches.
    pub fn disk_thresholds(&self, root_dir: &Path) -> Vec<skiff_volume::config::Threshold> {
        let mut found = Vec::new();
        for Threshold { signal, amount, .. } in self.thresholds() {
            let resource = match signal.resource() {
                Resource::Storage => skiff_volume::config::Resource::Storage,
                Resource::Inodes => skiff_volume::config::Resource::Inodes,
                Resource::Memory | Resource::Pids => continue,
            };
            let dir = match (signal, &self.image_dir) {
                (Signal::ImageFs | Signal::ImageFsInodes, Some(images)) => images.clone(),
                _ => root_dir.to_owned(),
            };
            found.push(skiff_volume::config::Threshold { dir, resource, amount });
        }
        found
    }

    /// What all pods together may use.
    pub fn unreserved(&self, capacity: Resources) -> Resources {
        capacity.minus(self.system_reserved).minus(self.kube_reserved)
    }

    /// What all pods together may request.
    pub fn allocatable(&self, capacity: Resources) -> Resources {
        let hard = |signal, capacity| {
            let thresholds = self.hard.0.iter().filter(|entry| entry.0 == signal);
            thresholds.map(|(_, amount)| amount.of(capacity)).max().unwrap_or(0)
        };
        self.unreserved(capacity).minus(Resources {
            memory_bytes: hard(Signal::Memory, capacity.memory_bytes),
            storage_bytes: hard(Signal::NodeFs, capacity.storage_bytes),
            ..Resources::default()
        })
    }

    /// The first resource of which the reservations leave nothing for pods.
    pub fn exhausted(&self, capacity: Resources) -> Option<&'static str> {
        let left = self.unreserved(capacity);
        let all = [
            ("cpu", capacity.milli_cpu, left.milli_cpu),
            ("memory", capacity.memory_bytes, left.memory_bytes),
            ("ephemeral-storage", capacity.storage_bytes, left.storage_bytes),
            ("pid", capacity.pids, left.pids),
        ];
        all.into_iter().find(|(_, capacity, left)| *capacity > 0 && *left == 0).map(|found| found.0)
    }
}

fn lookup<T: Copy>(entries: &[(Signal, T)], signal: Signal) -> Option<T> {
    entries.iter().rfind(|entry| entry.0 == signal).map(|entry| entry.1)
}

fn entries(text: &str, separator: char) -> Result<Vec<(&str, &str)>, SettingsError> {
    let entries = text.split(',').map(str::trim).filter(|entry| !entry.is_empty());
    entries
        .map(|entry| match entry.split_once(separator) {
            Some((key, value)) => Ok((key.trim(), value.trim())),
            None => Err(SettingsError::Separator { entry: entry.to_owned(), separator }),
        })
        .collect()
}

fn by_signal<T>(
    text: &str,
    separator: char,
    parse: fn(&str) -> Result<T, SettingsError>,
) -> Result<Vec<(Signal, T)>, SettingsError> {
    let entry = |(name, value): (&str, &str)| {
        let signal = Signal::CONFIGURABLE.into_iter().find(|signal| signal.name() == name);
        Ok((signal.ok_or_else(|| SettingsError::Signal(name.to_owned()))?, parse(value)?))
    };
    entries(text, separator)?.into_iter().map(entry).collect()
}

fn quantity(text: &str) -> Result<Quantity, SettingsError> {
    let quantity = Quantity::parse(text).filter(|quantity| !quantity.is_negative());
    quantity.ok_or_else(|| SettingsError::Quantity(text.to_owned()))
}

fn amount(text: &str) -> Result<Amount, SettingsError> {
    let Some(number) = text.strip_suffix('%') else {
        return Ok(Amount::Absolute(quantity(text)?.value()));
    };
    let percent = number.parse().ok().filter(|percent| (0.0..=100.0).contains(percent));
    percent.map(Amount::Percent).ok_or_else(|| SettingsError::Percentage(text.to_owned()))
}

fn duration(text: &str) -> Result<Duration, SettingsError> {
    let duration = text.parse::<GoDuration>().ok().and_then(GoDuration::positive);
    duration.ok_or_else(|| SettingsError::Duration(text.to_owned()))
}

impl FromStr for Thresholds {
    type Err = SettingsError;

    fn from_str(text: &str) -> Result<Self, SettingsError> {
        // As upstream, 0% and 100% turn a threshold off.
        let off = [Amount::Absolute(0), Amount::Percent(0.0), Amount::Percent(100.0)];
        let mut thresholds = by_signal(text, '<', amount)?;
        thresholds.retain(|(_, amount)| !off.contains(amount));
        Ok(Self(thresholds))
    }
}

impl FromStr for GracePeriods {
    type Err = SettingsError;

    fn from_str(text: &str) -> Result<Self, SettingsError> {
        by_signal(text, '=', duration).map(Self)
    }
}

impl FromStr for MinimumReclaim {
    type Err = SettingsError;

    fn from_str(text: &str) -> Result<Self, SettingsError> {
        by_signal(text, '=', amount).map(Self)
    }
}

impl FromStr for Resources {
    type Err = SettingsError;

    fn from_str(text: &str) -> Result<Self, SettingsError> {
        let mut resources = Self::default();
        for (name, value) in entries(text, '=')? {
            match name {
                "cpu" => resources.milli_cpu = quantity(value)?.milli(),
                "memory" => resources.memory_bytes = quantity(value)?.value(),
                "ephemeral-storage" => resources.storage_bytes = quantity(value)?.value(),
                "pid" => resources.pids = quantity(value)?.value(),
                _ => return Err(SettingsError::Resource(name.to_owned())),
            }
        }
        Ok(resources)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: i64 = 1 << 20;

    fn parse<T: FromStr<Err = SettingsError>>(text: &str) -> T {
        text.parse().expect("valid")
    }

    #[track_caller]
    fn rejects<T: FromStr<Err = SettingsError>>(text: &str, expected: &str) {
        let error = text.parse::<T>().err().expect("invalid").to_string();
        assert!(error.contains(expected), "{error}");
    }

    #[test]
    fn invalid_settings_are_rejected() {
        rejects::<Thresholds>("memory.available", "has no '<'");
        rejects::<Thresholds>("cpu.available<5%", "unknown signal \"cpu.available\"");
        rejects::<Thresholds>("nodefs.available<101%", "not a percentage");
        rejects::<Thresholds>("nodefs.available<NaN%", "not a percentage");
        rejects::<Thresholds>("nodefs.available<much", "not a non-negative quantity");
        rejects::<GracePeriods>("memory.available=-1s", "not a non-negative duration");
        rejects::<MinimumReclaim>("memory.available<1Mi", "has no '='");
        rejects::<Resources>("gpu=1", "unknown resource \"gpu\"");
        rejects::<Resources>("cpu=-1", "not a non-negative quantity");
        let soft = Settings { soft: parse("pid.available<9%"), ..Settings::default() };
        assert_eq!(soft.validate(), Err(SettingsError::NoGracePeriod("pid.available")));
    }

    #[test]
    fn thresholds_combine_their_settings() {
        assert_eq!(Settings::default().hard.0.len(), Signal::CONFIGURABLE.len());
        assert_eq!(parse::<Thresholds>("pid.available<100%,nodefs.available<0%"), parse(""));
        let mut settings = Settings {
            hard: parse("memory.available<1Mi"),
            soft: parse("memory.available<2Mi, nodefs.available<7.5%"),
            soft_grace_periods: parse("memory.available=1m,nodefs.available=5s"),
            minimum_reclaim: parse("memory.available=3Mi"),
            ..Settings::default()
        };
        let summary = |t: Threshold| {
            (t.signal, t.amount.of(1000), t.grace_period.as_secs(), t.minimum_reclaim.of(1000))
        };
        assert_eq!(
            settings.thresholds().into_iter().map(summary).collect::<Vec<_>>(),
            [
                (Signal::Memory, MIB, 0, 3 * MIB),
                (Signal::AllocatableMemory, MIB, 0, 3 * MIB),
                (Signal::Memory, 2 * MIB, 60, 3 * MIB),
                (Signal::NodeFs, 75, 5, 0),
            ]
        );
        settings.enforce_allocatable = false;
        assert_eq!(settings.thresholds().len(), 3);
    }

    #[test]
    fn allocatable_excludes_reservations_and_hard_thresholds() {
        let capacity: Resources = parse("cpu=2,memory=1000Mi,ephemeral-storage=1000Mi,pid=1000");
        let mut settings = Settings {
            system_reserved: parse("cpu=100m,memory=200Mi,pid=10"),
            kube_reserved: parse("cpu=150m,memory=50Mi,ephemeral-storage=1Mi"),
            ..Settings::default()
        };
        assert_eq!(
            settings.allocatable(capacity),
            parse("cpu=1750m,memory=650Mi,ephemeral-storage=899Mi,pid=990")
        );
        assert_eq!(settings.unreserved(capacity).memory_bytes, 750 * MIB);
        // A threshold above the capacity was accepted by earlier releases.
        settings.hard = parse("memory.available<1Ti");
        assert_eq!(settings.allocatable(capacity).memory_bytes, 0);
        assert_eq!(settings.exhausted(capacity), None);
        settings.kube_reserved = parse("memory=800Mi");
        assert_eq!(settings.exhausted(capacity), Some("memory"));
    }
}
