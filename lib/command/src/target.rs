//! The cluster and the identity that a client command uses.

use crate::{Command, Flags, SKIFF};

/// The flags that select a cluster, in three lengths. Each has all that the user has set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterTarget {
    /// The name under which the client runs: `skiff`, `skiffctl` or `kubectl`.
    pub program: &'static str,
    /// For a command that runs right away.
    pub short: Flags,
    /// For a command that may run after the current context has changed.
    pub deferred: Flags,
    /// For a command that runs with other defaults, in another shell or another program.
    pub complete: Flags,
}

impl Default for ClusterTarget {
    fn default() -> Self {
        let none = Flags::default;
        Self { program: SKIFF, short: none(), deferred: none(), complete: none() }
    }
}

impl ClusterTarget {
    /// A command of the client. `namespace` is empty if it does not act in one.
    pub fn client(&self, namespace: &str, verb: &'static str) -> Command {
        start(self.program, &self.short, namespace, verb)
    }

    /// A command of the client that users keep for later, such as an undo command.
    pub fn deferred(&self, namespace: &str, verb: &'static str) -> Command {
        start(self.program, &self.deferred, namespace, verb)
    }

    /// A command that only `skiff` has, such as `status`.
    pub fn admin(&self, verb: &'static str) -> Command {
        // The other programs may choose another default kubeconfig.
        let flags = if self.program == SKIFF { &self.short } else { &self.complete };
        start(SKIFF, flags, "", verb)
    }

    /// A command of Helm. `None` if Helm cannot select the cluster in the same way.
    pub fn helm(&self, namespace: &str, verb: &'static str) -> Option<Command> {
        let translate = |word: &String| match word.strip_prefix("--context") {
            Some(value) => Some(format!("--kube-context{value}")),
            None => word.starts_with("--kubeconfig").then(|| word.clone()),
        };
        let words = self.complete.words.iter().map(translate).collect::<Option<_>>()?;
        Some(start("helm", &Flags { words, ..self.complete.clone() }, namespace, verb))
    }

    /// Makes every command independent of defaults.
    #[must_use]
    pub fn without_defaults(self) -> Self {
        Self { short: self.complete.clone(), deferred: self.complete.clone(), ..self }
    }
}

/// The target comes first, so that a line that is cut short does not lose it.
fn start(program: &'static str, flags: &Flags, namespace: &str, verb: &'static str) -> Command {
    let namespace = Flags::default().value("-n", Some(namespace).filter(|name| !name.is_empty()));
    Command::new(program).with(flags).with(&namespace).words(verb)
}

#[cfg(test)]
mod helm_tests {
    use super::*;

    #[test]
    fn helm_gets_the_same_cluster_or_no_command() {
        let helm = |complete: Flags| {
            let target = ClusterTarget { complete, ..ClusterTarget::default() };
            target.helm("shop", "rollback").map(|command| command.to_string())
        };
        let flags =
            Flags::default().value("--kubeconfig", Some("/a b")).value("--context", Some("dev"));
        let expected = "helm --kubeconfig '/a b' --kube-context dev -n shop rollback";
        assert_eq!(helm(flags.clone()).as_deref(), Some(expected));
        assert_eq!(helm(flags.value("--cluster", Some("other"))), None);
    }
}
