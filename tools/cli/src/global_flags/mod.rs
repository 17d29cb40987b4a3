//! Which of kubectl's global flags a command uses, and what happens to the others.
//!
//! Every command accepts all of them, because released scripts pass them. So each command has a
//! [`Usage`], and a flag that it does not use is rejected or reported before the command runs.

mod client;

pub(crate) use client::CLIENT;

/// Long names of global flags.
pub type Group = &'static [&'static str];

pub const KUBECONFIG: Group = &["kubeconfig"];
pub const NAMESPACE: Group = &["namespace"];
/// The flags that choose a cluster.
pub const SELECTION: Group = &["kubeconfig", "context", "cluster", "server", "user"];
pub const TLS: Group = &[
    "certificate-authority",
    "client-certificate",
    "client-key",
    "tls-server-name",
    "insecure-skip-tls-verify",
];
/// Credentials that are sent in an HTTP header.
pub const TOKENS: Group = &["token", "username", "password"];
pub const IMPERSONATION: Group = &["as", "as-group", "as-uid"];
pub const TIMEOUT: Group = &["request-timeout"];
/// What kubectl's commands accept in addition. All but the first are documented as ignored.
const KUBECTL: Group = &[
    "warnings-as-errors",
    "cache-dir",
    "disable-compression",
    "match-server-version",
    "log-flush-frequency",
    "v",
    "vmodule",
    "kuberc",
];

/// How some commands treat the global flags.
#[derive(Debug, Clone, Copy)]
pub struct Usage {
    /// Such as `snapshot save`. `set *` is `set` with all of its subcommands.
    pub commands: &'static [&'static str],
    pub changes: bool,
    used: &'static [Group],
    compared: &'static [Group],
    harmless: &'static [Group],
    advice: &'static [(&'static str, &'static str)],
}

/// What happens to a flag on a command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Accept,
    Warn,
    Reject,
}

impl Usage {
    /// Commands that change nothing. An unused flag gets a warning.
    pub const fn reads(commands: &'static [&'static str]) -> Self {
        Self { commands, changes: false, used: &[], compared: &[], harmless: &[], advice: &[] }
    }

    /// Commands that reject an unused flag if it names a target or impersonates a user.
    pub const fn changes(commands: &'static [&'static str]) -> Self {
        Self { changes: true, ..Self::reads(commands) }
    }

    /// The flags that have an effect. Only these are listed in the help.
    pub const fn using(self, used: &'static [Group]) -> Self {
        Self { used, ..self }
    }

    /// Flags that have no effect, and that the command itself compares with its target.
    pub const fn comparing(self, compared: &'static [Group]) -> Self {
        Self { compared, ..self }
    }

    /// Flags that cannot name another target for this command, so that a warning is enough.
    pub const fn tolerating(self, harmless: &'static [Group]) -> Self {
        Self { harmless, ..self }
    }

    /// What to do instead of passing a flag.
    pub const fn advising(self, advice: &'static [(&'static str, &'static str)]) -> Self {
        Self { advice, ..self }
    }

    pub fn covers(&self, path: &str) -> bool {
        self.commands.iter().any(|command| match command.strip_suffix(" *") {
            Some(parent) => path
                .strip_prefix(parent)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with(' ')),
            None => *command == path,
        })
    }

    pub fn uses(&self, flag: &str) -> bool {
        contains(self.used, flag)
    }

    /// Every flag that the declaration mentions.
    pub fn flags(&self) -> impl Iterator<Item = &'static str> {
        let groups = self.used.iter().chain(self.compared).chain(self.harmless);
        let advised = self.advice.iter().map(|(flag, _)| *flag);
        groups.flat_map(|group| group.iter().copied()).chain(advised)
    }

    pub fn verdict(&self, flag: &str) -> Verdict {
        if self.uses(flag) || contains(self.compared, flag) {
            return Verdict::Accept;
        }
        self.verdict_if_unused(flag)
    }

    pub(crate) fn verdict_if_unused(&self, flag: &str) -> Verdict {
        let names_target =
            contains(&[SELECTION, NAMESPACE], flag) && !contains(self.harmless, flag);
        if self.changes && (names_target || IMPERSONATION.contains(&flag)) {
            return Verdict::Reject;
        }
        Verdict::Warn
    }

    pub(crate) fn advice(&self, flag: &str) -> Option<&'static str> {
        self.advice.iter().find(|(known, _)| *known == flag).map(|(_, advice)| *advice)
    }
}

fn contains(groups: &[Group], flag: &str) -> bool {
    groups.iter().any(|group| group.contains(&flag))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_command_that_changes_something_rejects_a_flag() {
        let reader = Usage::reads(&["list"]).using(&[KUBECONFIG]);
        let writer = Usage::changes(&["erase"]).comparing(&[&["context"]]).tolerating(&[&["user"]]);
        for (flag, of_reader, of_writer) in [
            ("kubeconfig", Verdict::Accept, Verdict::Reject),
            ("context", Verdict::Warn, Verdict::Accept),
            ("namespace", Verdict::Warn, Verdict::Reject),
            ("user", Verdict::Warn, Verdict::Warn),
            ("as-group", Verdict::Warn, Verdict::Reject),
            ("request-timeout", Verdict::Warn, Verdict::Warn),
        ] {
            assert_eq!(
                (reader.verdict(flag), writer.verdict(flag)),
                (of_reader, of_writer),
                "{flag}"
            );
        }
    }

    #[test]
    fn a_subcommand_is_covered_only_by_its_name_or_a_star() {
        let usage = Usage::reads(&["cluster", "set *"]);
        assert!(usage.covers("cluster") && usage.covers("set") && usage.covers("set env"));
        assert!(!usage.covers("cluster delete") && !usage.covers("settle"));
    }
}
