//! `skiff kubeconfig --merge`: finds and rewrites the kubeconfig of the user who ran the command.

use std::ffi::CString;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use nix::sys::stat::{Mode, umask};
use nix::unistd::{self, Uid, User};
use serde_json::Value;
use skiff_cli::Global;
use skiff_cli::kubeconfig::Files;
use skiff_cli::manifest::text;
use skiff_cli::out::{print, tell};
use skiff_client::grpc::Server;
use skiff_cluster::directories::KUBECONFIG;
use skiff_command::{Command, Flags};

use super::plan;

/// How the entries are named.
pub struct Naming {
    pub name: String,
    /// The user chose the name, so no other name may be used.
    pub is_explicit: bool,
    pub overwrite: bool,
}

pub fn run(global: &Global, server: &Server, naming: &Naming) -> anyhow::Result<()> {
    let sudo_user = drop_privileges()?;
    let mut paths = paths(global, sudo_user.as_ref())?;
    let path = paths.remove(0);
    // Write through a symlink instead of replacing it.
    let real_path = path.canonicalize().unwrap_or_else(|_| path.clone());
    ensure!(
        real_path != Path::new(KUBECONFIG),
        "{KUBECONFIG} is rewritten by the server: unset KUBECONFIG, or choose another file with \
         --kubeconfig"
    );
    let unchanged = || {
        format!(
            "{} was not changed: fix it, or choose another file with --kubeconfig",
            path.display()
        )
    };
    if real_path.symlink_metadata().is_ok_and(|found| !found.is_file()) {
        return Err(anyhow::anyhow!("not a regular file").context(unchanged()));
    }
    let mut config = load(&path).with_context(unchanged)?;
    // An entry in the first file would hide one of the same name in the others.
    let others: Vec<Value> = paths.iter().filter_map(|path| load(path).ok()).collect();
    let name = choose_name(naming, |name| {
        others.iter().chain([&config]).all(|file| plan::is_available(file, name, &server.ca_pem))
    })?;
    let previous = text(&config, &["current-context"]).to_owned();
    plan::merge(&mut config, &name, server, global.namespace.as_deref()).with_context(unchanged)?;
    umask(Mode::S_IRWXG | Mode::S_IRWXO);
    skiff_kit::pki::write_private(&real_path, skiff_cli::output::yaml(&config).as_bytes())?;

    let owner = sudo_user.map(|user| format!(" for {}", user.name)).unwrap_or_default();
    print(format_args!("Wrote the context {name:?} to {}{owner}.\n", path.display()));
    if !previous.is_empty() && previous != name {
        let is_chosen = global.kubeconfig.is_some() || std::env::var_os("KUBECONFIG").is_some();
        let file = Flags::default().path("--kubeconfig", is_chosen.then_some(&path));
        let back = Command::new("kubectl").words("config use-context").arg(&previous).with(&file);
        print(format_args!("It is now the current context. To switch back, run: {back}\n"));
    }
    Ok(())
}

fn choose_name(naming: &Naming, is_available: impl Fn(&str) -> bool) -> anyhow::Result<String> {
    let Naming { name, is_explicit, overwrite } = naming;
    if *overwrite || is_available(name) {
        return Ok(name.clone());
    }
    let taken = format!("the kubeconfig uses the name {name:?} for another cluster");
    match (2..100).map(|number| format!("{name}-{number}")).find(|name| is_available(name)) {
        Some(free) if !is_explicit => {
            tell(format_args!("note: {taken}; using {free:?}. To replace it, add --overwrite\n"));
            Ok(free)
        }
        _ => bail!("{taken}: choose another name with --context, or replace it with --overwrite"),
    }
}

/// Under sudo, permanently becomes the user who ran it. That user controls the paths that are opened
/// afterwards, and must not reach other files through symlinks.
fn drop_privileges() -> anyhow::Result<Option<User>> {
    let uid = std::env::var_os("SUDO_UID").filter(|_| unistd::geteuid().is_root());
    let Some(uid) = uid else { return Ok(None) };
    let number = uid.to_str().and_then(|uid| uid.parse().ok());
    let user = number.map(|uid| User::from_uid(Uid::from_raw(uid))).transpose()?.flatten();
    let user = user.with_context(|| {
        format!(
            "SUDO_UID is {}, but no such user exists: unset it to merge for root",
            uid.display()
        )
    })?;
    let name = CString::new(user.name.as_str())?;
    unistd::initgroups(&name, user.gid)
        .and_then(|()| unistd::setgid(user.gid))
        .and_then(|()| unistd::setuid(user.uid))
        .with_context(|| format!("switch to the user {}", user.name))?;
    Ok(Some(user))
}

/// The files that kubectl reads. The list is never empty.
pub fn paths(global: &Global, sudo_user: Option<&User>) -> anyhow::Result<Vec<PathBuf>> {
    let variable = std::env::var_os("KUBECONFIG").unwrap_or_default();
    let listed = std::env::split_paths(&variable).filter(|path| !path.as_os_str().is_empty());
    let paths: Vec<_> =
        global.kubeconfig.clone().map_or_else(|| listed.collect(), |path| vec![path]);
    if !paths.is_empty() {
        return Ok(paths);
    }
    let home = sudo_user.map(|user| user.dir.clone()).or_else(std::env::home_dir);
    let home = home.context("cannot find the home directory: choose a file with --kubeconfig")?;
    Ok(vec![home.join(".kube/config")])
}

/// A missing file is an empty kubeconfig.
pub fn load(path: &Path) -> anyhow::Result<Value> {
    let mut files = Files::load(&Global { kubeconfig: Some(path.into()), ..Global::default() })?;
    Ok(files.main().tree.take())
}
