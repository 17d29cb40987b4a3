//! The flags of admission control and of the controllers' identity.

use std::path::PathBuf;

use clap::Args;

use super::over;

#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Admission control")]
pub struct AdmissionArgs {
    /// AdmissionConfiguration file with Pod Security defaults and exemptions
    #[arg(long, value_name = "FILE")]
    pub admission_control_config_file: Option<PathBuf>,
    /// Run each controller under its own service account. The value is stored in the cluster and
    /// applies to all servers [default: the stored value, or true in a new cluster]
    #[arg(long, num_args = 0..=1, default_missing_value = "true", require_equals = true, value_name = "BOOL")]
    pub use_service_account_credentials: Option<bool>,
}
over!(AdmissionArgs: admission_control_config_file use_service_account_credentials);
