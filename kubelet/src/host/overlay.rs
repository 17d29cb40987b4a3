//! Read-only overlays of image layers.

use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use skiff_host::rootless;

/// The topmost layer first. On a thread of its own, which changes its working directory: what the kernel
/// takes is one page, and the paths of many layers are longer, unless they are relative.
pub(crate) fn lay_over(layers: &[PathBuf], target: &Path) -> io::Result<()> {
    let none: Option<&str> = None;
    if let [only] = layers {
        mount(Some(only), target, none, MsFlags::MS_BIND, none)?;
        let read_only = MsFlags::MS_BIND | MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY;
        let read_only = rootless::locked_flags(only).fold(read_only, |all, (_, flag)| all | flag);
        return Ok(mount(none, target, none, read_only, none)?);
    }
    let above = common(layers);
    let names = layers.iter().map(|layer| layer.strip_prefix(&above).unwrap_or(layer));
    let mut lower = b"lowerdir=".to_vec();
    for (at, name) in names.enumerate() {
        if at > 0 {
            lower.push(b':');
        }
        lower.extend_from_slice(name.as_os_str().as_bytes());
    }
    if rootless::current().is_some() {
        lower.extend_from_slice(b",userxattr");
    }
    let target = fs::canonicalize(target)?;
    unshare(CloneFlags::CLONE_FS)?;
    nix::unistd::chdir(&above)?;
    let flags = MsFlags::MS_RDONLY | MsFlags::MS_NODEV;
    Ok(mount(Some("overlay"), &target, Some("overlay"), flags, Some(&*lower))?)
}

/// The deepest folder that has them all.
pub(crate) fn common(paths: &[PathBuf]) -> PathBuf {
    let mut above = paths.first().and_then(|path| path.parent()).unwrap_or(Path::new("/"));
    while !paths.iter().all(|path| path.starts_with(above)) {
        above = above.parent().unwrap_or(Path::new("/"));
    }
    above.to_path_buf()
}

#[cfg(test)]
mod tests {
    use super::*;

    mod as_root {
        use std::thread;

        use skiff_host::mounts;

        use super::*;

        #[test]
        fn many_layers_are_one_folder() {
            let dir = tempfile::tempdir().expect("a folder");
            let above = dir.path().join("long-".repeat(20));
            let layers: Vec<PathBuf> = (0..60)
                .map(|at| {
                    let layer = above.join(format!("{at}/fs"));
                    fs::create_dir_all(&layer).expect("creates");
                    fs::write(layer.join("same"), at.to_string()).expect("writes");
                    fs::write(layer.join(format!("of-{at}")), "").expect("writes");
                    layer
                })
                .collect();
            let target = dir.path().join("target");
            fs::create_dir(&target).expect("creates");
            let mount = |layers: &[PathBuf]| {
                let (layers, target) = (layers.to_vec(), target.clone());
                thread::spawn(move || lay_over(&layers, &target)).join().expect("no panic")
            };
            mount(&layers).expect("mounts: needs root");
            assert_eq!(fs::read_to_string(target.join("same")).expect("reads"), "0");
            assert!(target.join("of-59").exists());
            assert!(fs::write(target.join("new"), "").is_err(), "it is read-only");
            mounts::unmount_below(&target).expect("unmounts");
            mount(&layers[5..6]).expect("mounts");
            assert_eq!(fs::read_to_string(target.join("same")).expect("reads"), "5");
            assert!(fs::write(target.join("new"), "").is_err(), "it is read-only");
            mounts::unmount_below(&target).expect("unmounts");
        }
    }
}
