//! `/configz`: the settings in effect, as a KubeletConfiguration. Fields that have no meaning in
//! skiff are left out.

use std::time::Duration;

use serde_json::{Value, json};
use skiff_proto::Quantity;

use crate::config::Config;
use crate::config::eviction::{Amount, Resources, Signal};

pub fn render(config: &Config) -> Value {
    let (eviction, gc) = (&config.eviction, &config.image_gc);
    let grace_periods = eviction.soft_grace_periods.0.iter();
    let grace_periods = grace_periods.map(|(signal, period)| (signal.name(), duration(*period)));
    let mut settings = json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "port": config.node_port,
        "readOnlyPort": 0,
        "authentication": {"anonymous": {"enabled": false}, "webhook": {"enabled": true}},
        "authorization": {"mode": "Webhook"},
        "staticPodPath": config.static_pod_dir().to_string_lossy(),
        "podLogsDir": config.log_dir.to_string_lossy(),
        "clusterDomain": config.cluster_domain,
        "clusterDNS": config.cluster_dns,
        "maxPods": config.max_pods,
        "podPidsLimit": config.pod_max_pids.map_or(-1, i64::from),
        "allowedUnsafeSysctls": config.allowed_unsafe_sysctls,
        "registerWithTaints": config.taints,
        "cgroupDriver": "cgroupfs",
        "cgroupsPerQOS": true,
        "failSwapOn": false,
        "serializeImagePulls": config.parallel_pulls == 1,
        "maxParallelImagePulls": config.parallel_pulls,
        "imageGCHighThresholdPercent": gc.high_threshold_percent,
        "imageGCLowThresholdPercent": gc.low_threshold_percent,
        "evictionHard": amounts(&eviction.hard.0),
        "evictionSoft": amounts(&eviction.soft.0),
        "evictionSoftGracePeriod": Value::from_iter(grace_periods),
        "evictionMinimumReclaim": amounts(&eviction.minimum_reclaim.0),
        "evictionMaxPodGracePeriod": eviction.max_pod_grace_period.as_secs(),
        "systemReserved": reserved(eviction.system_reserved),
        "kubeReserved": reserved(eviction.kube_reserved),
        "enforceNodeAllocatable": [if eviction.enforce_allocatable { "pods" } else { "none" }],
    });
    for (name, value) in [
        ("nodeStatusReportFrequency", config.status_report_interval),
        ("imageMinimumGCAge", gc.min_age),
        ("imageMaximumGCAge", gc.max_age.unwrap_or_default()),
        ("evictionPressureTransitionPeriod", eviction.transition_period),
        ("shutdownGracePeriod", config.shutdown_grace.whole()),
        ("shutdownGracePeriodCriticalPods", config.shutdown_grace.critical),
    ] {
        settings[name] = duration(value);
    }
    let (size, files) = config.log_rotation;
    settings["containerLogMaxSize"] = json!(Quantity::from_bytes(size.cast_signed()));
    settings["containerLogMaxFiles"] = files.into();
    if config.pods_cgroup() == config.cgroup_root {
        settings["cgroupRoot"] = config.pods_cgroup().into();
    }
    if let Some(socket) = &config.cri_socket {
        settings["containerRuntimeEndpoint"] = format!("unix://{}", socket.display()).into();
    }
    json!({"kubeletconfig": settings})
}

fn duration(duration: Duration) -> Value {
    format!("{}s", duration.as_secs_f64()).into()
}

fn amounts(amounts: &[(Signal, Amount)]) -> Value {
    Value::from_iter(amounts.iter().map(|(signal, amount)| match amount {
        Amount::Absolute(amount) => (signal.name(), json!(signal.resource().quantity(*amount))),
        Amount::Percent(percent) => (signal.name(), format!("{percent}%").into()),
    }))
}

fn reserved(resources: Resources) -> Value {
    json!({
        "cpu": format!("{}m", resources.milli_cpu),
        "memory": Quantity::from_bytes(resources.memory_bytes),
        "ephemeral-storage": Quantity::from_bytes(resources.storage_bytes),
        "pid": resources.pids.to_string(),
    })
}
