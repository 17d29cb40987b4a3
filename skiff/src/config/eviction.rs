//! Flags for node-pressure eviction and reserved resources. They have the names of upstream's.

use std::time::Duration;

use clap::Args;
use skiff_kubelet::config::eviction::Settings;

use super::{Faults, joined, over};

#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Eviction")]
pub struct EvictionArgs {
    /// Evict pods at once when a resource falls below one of these thresholds. The list replaces
    /// all defaults, and an empty one turns hard eviction off [default:
    /// memory.available<100Mi,nodefs.available<10%,nodefs.inodesFree<5%,imagefs.available<10%,imagefs.inodesFree<5%,pid.available<5%]
    #[arg(long, value_name = "THRESHOLDS", value_delimiter = ',')]
    pub eviction_hard: Vec<String>,
    /// Evict pods when a resource stays below one of these thresholds for its grace period, such
    /// as `memory.available<500Mi`
    #[arg(long, value_name = "THRESHOLDS", value_delimiter = ',')]
    pub eviction_soft: Vec<String>,
    /// Grace period of each soft threshold, such as `memory.available=1m30s`
    #[arg(long, value_name = "SIGNAL=DURATION", value_delimiter = ',')]
    pub eviction_soft_grace_period: Vec<String>,
    /// Longest termination grace period of a pod in a soft eviction. With a negative value, the
    /// pod's own applies [default: 1]
    #[arg(long, value_name = "SECONDS", allow_negative_numbers = true)]
    pub eviction_max_pod_grace_period: Option<i32>,
    /// How much to free beyond a threshold once it is met, such as `nodefs.available=1Gi`
    #[arg(long, value_name = "SIGNAL=AMOUNT", value_delimiter = ',')]
    pub eviction_minimum_reclaim: Vec<String>,
    /// How long a node keeps a pressure condition after the pressure ends [default: 5m]
    #[arg(long, value_name = "DURATION")]
    pub eviction_pressure_transition_period: Option<String>,
    /// Resources that pods cannot have because the host needs them, such as
    /// `cpu=200m,memory=500Mi,ephemeral-storage=1Gi,pid=1000`
    #[arg(long, value_name = "RESOURCE=QUANTITY", value_delimiter = ',')]
    pub system_reserved: Vec<String>,
    /// Resources that pods cannot have because skiff and containerd need them, in the format of
    /// `--system-reserved`
    #[arg(long, value_name = "RESOURCE=QUANTITY", value_delimiter = ',')]
    pub kube_reserved: Vec<String>,
    /// With `pods`, a cgroup limit keeps pods out of the reserved resources. With `none`,
    /// reservations only affect scheduling [default: pods]
    #[arg(long, value_name = "LEVEL")]
    pub enforce_node_allocatable: Option<String>,
}
over!(EvictionArgs: eviction_hard eviction_soft eviction_soft_grace_period eviction_max_pod_grace_period
    eviction_minimum_reclaim eviction_pressure_transition_period system_reserved kube_reserved
    enforce_node_allocatable);

pub(super) fn checked(args: &EvictionArgs, faults: &mut Faults) -> Settings {
    let default = Settings::default();
    let errors_before = faults.0.len();
    let settings = Settings {
        hard: faults.parse("eviction-hard", joined(&args.eviction_hard), default.hard),
        soft: faults.parse("eviction-soft", joined(&args.eviction_soft), default.soft),
        soft_grace_periods: faults.parse(
            "eviction-soft-grace-period",
            joined(&args.eviction_soft_grace_period),
            default.soft_grace_periods,
        ),
        max_pod_grace_period: match args.eviction_max_pod_grace_period {
            // A negative value sets no limit.
            Some(seconds) => Duration::from_secs(u32::try_from(seconds).unwrap_or(u32::MAX).into()),
            None => default.max_pod_grace_period,
        },
        minimum_reclaim: faults.parse(
            "eviction-minimum-reclaim",
            joined(&args.eviction_minimum_reclaim),
            default.minimum_reclaim,
        ),
        transition_period: faults.time(
            "eviction-pressure-transition-period",
            &args.eviction_pressure_transition_period,
            default.transition_period,
        ),
        system_reserved: faults.parse(
            "system-reserved",
            joined(&args.system_reserved),
            default.system_reserved,
        ),
        kube_reserved: faults.parse(
            "kube-reserved",
            joined(&args.kube_reserved),
            default.kube_reserved,
        ),
        enforce_allocatable: match args.enforce_node_allocatable.as_deref() {
            None | Some("pods") => true,
            Some("none" | "") => false,
            Some(other) => {
                faults.add("enforce-node-allocatable", other, "must be pods or none");
                true
            }
        },
        image_dir: None,
    };
    if let Err(error) = settings.validate()
        && faults.0.len() == errors_before
    {
        faults.add("eviction-soft", args.eviction_soft.join(","), &error.to_string());
    }
    settings
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    #[command(no_binary_name = true)]
    struct Flags {
        #[command(flatten)]
        args: EvictionArgs,
    }

    fn check(line: &str) -> (Settings, String) {
        let mut faults = Faults::default();
        let settings = checked(&Flags::parse_from(line.split_whitespace()).args, &mut faults);
        (settings, faults.0.join("\n"))
    }

    #[test]
    fn flags_become_settings() {
        assert_eq!(check(""), (Settings::default(), String::new()));
        let (settings, errors) = check(
            "--eviction-hard= --eviction-max-pod-grace-period -1 --enforce-node-allocatable none \
             --kube-reserved cpu=1 --kube-reserved pid=7",
        );
        assert_eq!(errors, "");
        assert!(settings.thresholds().is_empty() && !settings.enforce_allocatable);
        assert!(settings.max_pod_grace_period > Duration::from_secs(1 << 30));
        assert_eq!((settings.kube_reserved.milli_cpu, settings.kube_reserved.pids), (1000, 7));
    }

    #[test]
    fn errors_name_the_flag() {
        assert_eq!(
            check("--eviction-soft memory.available<1Gi").1,
            "--eviction-soft memory.available<1Gi needs a grace period for memory.available in --eviction-soft-grace-period"
        );
        assert_eq!(
            check("--enforce-node-allocatable kube-reserved").1,
            "--enforce-node-allocatable kube-reserved must be pods or none"
        );
    }
}
