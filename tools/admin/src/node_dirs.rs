//! The flags that name the directories of a node on this host.

use std::path::{Path, PathBuf};

use anyhow::bail;
use clap::Args;
use skiff_cluster::claims::last_data_dir;
use skiff_cluster::directories::{DATA_DIR, RUN_DIR};
use skiff_host::file::is_same;

// Not a doc comment, which clap would use as the description of the command.
#[derive(Debug, Args)]
pub struct NodeDirArgs {
    /// Data directory of the server or agent [default: that of the node in --run-dir, otherwise
    /// /var/lib/skiff]
    #[arg(long, global = true, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Run directory of the server or agent [default: /run/skiff]
    #[arg(long, global = true, value_name = "DIR")]
    run_dir: Option<PathBuf>,
}

/// A run directory records the data directory of its node.
pub fn data_dir(flag: Option<&Path>, run_dir: Option<&Path>) -> PathBuf {
    let named = flag.map(Path::to_owned).or_else(|| last_data_dir(run_dir?));
    named.unwrap_or_else(|| DATA_DIR.into())
}

impl NodeDirArgs {
    pub fn data_dir(&self) -> PathBuf {
        data_dir(self.data_dir.as_deref(), self.run_dir.as_deref())
    }

    pub fn run_dir(&self) -> PathBuf {
        self.run_dir.clone().unwrap_or_else(|| RUN_DIR.into())
    }

    /// Fails if the only flag is a run directory of no node, which would select the default node.
    pub fn check_known(&self) -> anyhow::Result<()> {
        if let (None, Some(run_dir)) = (&self.data_dir, &self.run_dir)
            && run_dir != Path::new(RUN_DIR)
            && last_data_dir(run_dir).is_none()
        {
            bail!("no node has used {}: correct --run-dir, or set --data-dir", run_dir.display());
        }
        Ok(())
    }

    /// Fails if the run directory belongs to another node than `--data-dir`.
    pub fn check_same_node(&self) -> anyhow::Result<()> {
        let run_dir = self.run_dir();
        if let Some(given) = &self.data_dir
            && let Some(owner) = last_data_dir(&run_dir)
            && *given != owner
            && !is_same(given, &owner)
        {
            bail!(
                "{} belongs to the node in {}, not to {}: set --run-dir to that node's run \
                 directory, or correct --data-dir",
                run_dir.display(),
                owner.display(),
                given.display()
            );
        }
        Ok(())
    }
}
