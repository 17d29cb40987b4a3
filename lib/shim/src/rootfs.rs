//! Mounts a container's root file system in its bundle.

use std::io;

use crate::error::{Code, Context, Result};
use crate::executor::Thread;
use crate::protobuf::Fields;
use crate::sys;

const MS_REMOUNT: u64 = 32;
const MS_BIND: u64 = 1 << 12;
const MS_RBIND: u64 = MS_BIND | 1 << 14;
const FLAGS: [(&str, u64); 7] = [
    ("rw", 0),
    ("ro", 1),
    ("nosuid", 2),
    ("nodev", 4),
    ("noexec", 8),
    ("bind", MS_BIND),
    ("rbind", MS_RBIND),
];
/// The kernel silently truncates longer options.
const MAX_OPTIONS_BYTES: usize = 4095;

/// `encoded` is a `containerd.types.Mount`.
pub async fn mount(encoded: &[u8], target: String) -> Result<()> {
    let fields = Fields::parse(encoded)?;
    if !fields.bytes(3).is_empty() {
        return Err(Code::InvalidArgument.error("skiff's shim mounts only at the root"));
    }
    let (kind, source) = (fields.text(1), fields.text(2));
    let (mut flags, mut options) = (0, Vec::new());
    for option in fields.repeated(4).map(String::from_utf8_lossy) {
        match FLAGS.iter().find(|(name, _)| *name == option) {
            Some((_, flag)) => flags |= flag,
            None => options.push(option.into_owned()),
        }
    }
    let thread = Thread::spawn(move |_| {
        if options.join(",").len() > MAX_OPTIONS_BYTES {
            options
                .iter_mut()
                .filter_map(shorten_layers)
                .try_for_each(|dir| sys::set_thread_dir(&dir))?;
        }
        let options = options.join(",");
        if options.len() > MAX_OPTIONS_BYTES {
            return Err(io::Error::other("the image has too many layers"));
        }
        sys::mount(&source, &target, &kind, flags, &options)?;
        // A new bind mount ignores the other flags.
        if flags & MS_BIND != 0 && flags & !MS_RBIND != 0 {
            sys::mount(
                "",
                &target,
                "",
                flags | sys::locked_mount_flags(&target)? | MS_REMOUNT,
                "",
            )?;
        }
        Ok(())
    });
    async { thread?.join().await? }.await.context("mount the root file system")
}

/// Makes the paths in a `lowerdir` option relative, and returns the directory that has them all.
fn shorten_layers(option: &mut String) -> Option<String> {
    let layers: Vec<&str> = option.strip_prefix("lowerdir=")?.split(':').collect();
    let mut parents = layers[0].rmatch_indices('/').map(|(at, _)| &layers[0][..=at]);
    let dir = parents.find(|dir| layers.iter().all(|layer| layer.starts_with(dir)))?.to_owned();
    let relative: Vec<&str> = layers.iter().map(|layer| &layer[dir.len()..]).collect();
    *option = format!("lowerdir={}", relative.join(":"));
    Some(dir)
}

/// If this fails, containerd tries again when it removes the bundle.
pub async fn unmount(target: String) {
    if let Ok(thread) = Thread::spawn(move |_| while sys::detach_mount(&target).is_ok() {}) {
        let _ = thread.join().await;
    }
}

#[cfg(test)]
mod as_root {
    use super::*;
    use crate::executor::run;
    use crate::protobuf::message;

    #[test]
    fn the_paths_of_the_layers_may_exceed_a_page() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = |number| format!("{}/{}/{number}", dir.path().display(), "x".repeat(99));
        for number in 0..=120 {
            std::fs::create_dir_all(format!("{}/in-{number}", path(number))).expect("creates");
        }
        let layers = format!("lowerdir={}", Vec::from_iter((1..=120).map(path)).join(":"));
        let request = message().bytes(1, "overlay").bytes(2, "overlay").bytes(4, layers);
        let entries = || std::fs::read_dir(path(0)).expect("a directory").count();
        run(mount(request.as_ref(), path(0))).expect("mounts");
        let mounted = entries();
        run(unmount(path(0)));
        assert_eq!((mounted, entries()), (120, 1));
    }
}
