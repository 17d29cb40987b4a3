//! How a node's traffic is served across a restart.

use std::time::Duration;

use clap::Args;

use super::{Faults, over};

const DRAIN_TIME: Duration = Duration::from_secs(300);

#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Components")]
pub struct RestartArgs {
    /// After SIGTERM, keep the ingress, DNS and the Service proxy running in the background until
    /// the next start takes over. With `false`, skiff is a single process [default: true under
    /// systemd, otherwise false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub keep_serving: Option<bool>,
    /// With `--keep-serving`, how long open connections, such as WebSockets, may continue after the
    /// next start has taken over [default: 5m]
    #[arg(long, value_name = "DURATION")]
    pub restart_drain_time: Option<String>,
}
over!(RestartArgs: keep_serving restart_drain_time);

pub(super) fn drain_time(args: &RestartArgs, faults: &mut Faults) -> Duration {
    faults.time("restart-drain-time", &args.restart_drain_time, DRAIN_TIME)
}
