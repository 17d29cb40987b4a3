//! `skiff envtest`, and the `etcd` and `kube-apiserver` that controller-runtime's envtest starts.

pub mod apiserver;
pub mod etcd;
pub mod flags;
pub mod owner;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::Args;

#[derive(Debug, Args)]
pub struct EnvtestArgs {
    /// Directory for the three links to this binary. Its absolute path is printed, for use as
    /// KUBEBUILDER_ASSETS
    dir: PathBuf,
}

pub fn install(args: &EnvtestArgs) -> anyhow::Result<i32> {
    let binary = std::env::current_exe().context("cannot find the skiff binary")?;
    let dir = std::path::absolute(&args.dir)?;
    let links = ["etcd", "kube-apiserver", "kubectl"].map(|name| dir.join(name));
    let is_skiff = |target: PathBuf| {
        let name = target.file_name().unwrap_or_default().to_string_lossy();
        target == binary || name.starts_with("skiff")
    };
    for link in &links {
        ensure!(
            !link.exists() || link.read_link().is_ok_and(is_skiff),
            "{} exists and is not a link to skiff: remove it, or choose another directory",
            link.display()
        );
    }
    std::fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    for link in &links {
        set_link(link, &binary).with_context(|| format!("cannot create {}", link.display()))?;
    }
    skiff_cli::out::print(format_args!("{}\n", dir.display()));
    Ok(0)
}

/// Leaves a correct link alone, because tests may be using it.
fn set_link(link: &Path, target: &Path) -> std::io::Result<()> {
    if link.read_link().is_ok_and(|old| old != target) {
        std::fs::remove_file(link)?;
    }
    match std::os::unix::fs::symlink(target, link) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        result => result,
    }
}
