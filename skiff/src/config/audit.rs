//! The flags of the audit log.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use skiff_apiserver::audit::{Log, Output, Policy, Rotation};

use super::{Faults, over};

#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Audit log")]
pub struct AuditArgs {
    /// Audit policy that selects the requests to log. Required with `--audit-log-path`
    #[arg(long, value_name = "FILE")]
    pub audit_policy_file: Option<PathBuf>,
    /// Write audit events to this file, or to standard output with `-`
    #[arg(long, value_name = "FILE")]
    pub audit_log_path: Option<PathBuf>,
    /// Days to keep rotated audit logs. 0 disables this limit [default: 366]
    #[arg(long, value_name = "DAYS")]
    pub audit_log_maxage: Option<u32>,
    /// Number of rotated audit logs to keep. 0 disables this limit [default: 100]
    #[arg(long, value_name = "NUMBER")]
    pub audit_log_maxbackup: Option<u32>,
    /// Size in MiB at which the audit log is rotated. 0 disables rotation [default: 100]
    #[arg(long, value_name = "MIB")]
    pub audit_log_maxsize: Option<u32>,
}
over!(AuditArgs: audit_policy_file audit_log_path audit_log_maxage audit_log_maxbackup audit_log_maxsize);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Audit {
    pub policy_file: PathBuf,
    pub output: Output,
}

impl Audit {
    pub fn policy(&self) -> anyhow::Result<Policy> {
        let context = || format!("invalid --audit-policy-file {}", self.policy_file.display());
        Policy::load(&self.policy_file).with_context(context)
    }

    pub fn open(&self) -> anyhow::Result<Arc<Log>> {
        let log = Log::open(self.policy()?, &self.output);
        Ok(Arc::new(log.context("cannot open --audit-log-path")?))
    }
}

pub fn checked(args: AuditArgs, faults: &mut Faults) -> Option<Audit> {
    let file = args.audit_log_path.as_ref().filter(|path| path.as_os_str() != "-");
    let mut limit = |flag: &str, value: Option<u32>, default: u32| {
        if let (Some(value), None) = (value, file) {
            faults.add(flag, value, "requires a file as --audit-log-path");
        }
        value.unwrap_or(default)
    };
    let days = limit("audit-log-maxage", args.audit_log_maxage, 366);
    let rotation = Rotation {
        max_age: Duration::from_secs(u64::from(days) * 86400),
        max_backups: limit("audit-log-maxbackup", args.audit_log_maxbackup, 100) as usize,
        max_bytes: u64::from(limit("audit-log-maxsize", args.audit_log_maxsize, 100)) << 20,
    };
    let output = file.map_or(Output::Stdout, |path| Output::File(path.clone(), rotation));
    match (args.audit_policy_file, args.audit_log_path) {
        (Some(policy_file), Some(_)) => return Some(Audit { policy_file, output }),
        (Some(policy_file), None) => {
            faults.add("audit-policy-file", policy_file.display(), "requires --audit-log-path");
        }
        (None, Some(path)) => {
            faults.add("audit-log-path", path.display(), "requires --audit-policy-file");
        }
        (None, None) => {}
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::from_file;

    #[test]
    fn the_flags_are_keys_of_the_configuration_file() {
        let output = |text| {
            from_file(text).expect("valid").control_plane.apiserver.audit.map(|audit| audit.output)
        };
        assert_eq!(output(""), None);
        assert_eq!(output("audit-policy-file: /p\naudit-log-path: '-'"), Some(Output::Stdout));
        let max_age = Duration::from_secs(366 * 86400);
        let rotation = Rotation { max_bytes: 5 << 20, max_backups: 100, max_age };
        assert_eq!(
            output("audit-policy-file: /p\naudit-log-path: /a.log\naudit-log-maxsize: 5"),
            Some(Output::File("/a.log".into(), rotation))
        );
    }

    #[test]
    fn flags_that_would_have_no_effect_are_rejected() {
        for (text, expected) in [
            ("audit-policy-file: /p", "--audit-policy-file /p requires --audit-log-path"),
            ("audit-log-path: /a.log", "--audit-log-path /a.log requires --audit-policy-file"),
            ("audit-log-maxage: 7", "--audit-log-maxage 7 requires a file as --audit-log-path"),
        ] {
            let message = from_file(text).expect_err(text).to_string();
            assert!(message.contains(expected), "{message}");
        }
    }
}
