//! Finds the local cluster that a user means by a name, and the flags that would select it.

use std::path::PathBuf;

use skiff_admin::user::merge;
use skiff_cli::Global;
use skiff_cli::kubeconfig::selection::Flag;

use super::context;
use super::state::Cluster;

impl Cluster {
    pub fn named(name: &str) -> Option<Self> {
        Self::open(name).ok()
    }

    /// The cluster that has this name, or a context of this name in the user's own kubeconfig.
    /// On a server, `skiff` reads the server's kubeconfig instead of that file.
    pub fn meant_by(name: &str) -> Option<Self> {
        let in_own_file = || {
            let path = merge::paths(&Global::default(), None).ok()?.remove(0);
            let context = Some(name.to_owned());
            Self::current(&Global { kubeconfig: Some(path), context, ..Global::default() })
        };
        Self::named(name).or_else(|| Self::named(name.strip_prefix("skiff-")?)).or_else(in_own_file)
    }

    /// The name of its context, cluster and user in a kubeconfig.
    pub fn context_name(&self) -> String {
        context::name(self)
    }

    /// The flags that select this cluster. `flag` is `--context` or `--cluster`. They include a
    /// kubeconfig if that of `global` does not have the cluster.
    pub fn selector(&self, global: &Global, flag: &'static str) -> String {
        let is_in = |kubeconfig: &Option<PathBuf>| {
            let context = Some(self.context_name());
            let flags = Global { kubeconfig: kubeconfig.clone(), context, ..Global::default() };
            Self::current(&flags).is_some_and(|found| found.name == self.name)
        };
        let entry = Flag::new(flag, &self.context_name());
        if is_in(&global.kubeconfig) {
            return entry.to_string();
        }
        let with_context = Some(&self.spec.kubeconfig).filter(|path| is_in(path));
        let path = with_context.cloned().flatten().unwrap_or_else(|| self.dir.join("kubeconfig"));
        format!("{} {entry}", Flag::new("--kubeconfig", &path.to_string_lossy()))
    }
}
