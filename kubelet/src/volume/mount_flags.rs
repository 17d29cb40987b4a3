//! The `mountOptions` of a volume that is a folder of the node. They become options of the container's own bind
//! mount: the runtime remounts that one, and would clear flags that were set on the host.

use std::path::{Path, PathBuf};

use nix::sys::statvfs::{FsFlags, statvfs};
use skiff_volume::error::FolderError;

use super::error::MountError;
use super::plugin::Mounted;

/// What a bind mount can have apart from its file system, and the options that take each back.
const FLAGS: [(&str, &[&str]); 8] = [
    ("ro", &["rw"]),
    ("noexec", &["exec"]),
    ("nosuid", &["suid"]),
    ("nodev", &["dev"]),
    ("nodiratime", &["diratime"]),
    ("noatime", &["atime", "relatime", "strictatime"]),
    ("relatime", &["noatime", "strictatime"]),
    ("strictatime", &["noatime", "relatime"]),
];

/// What the host forbids stays forbidden when the runtime remounts.
const OF_THE_HOST: [(FsFlags, &str); 4] = [
    (FsFlags::ST_RDONLY, "ro"),
    (FsFlags::ST_NOEXEC, "noexec"),
    (FsFlags::ST_NOSUID, "nosuid"),
    (FsFlags::ST_NODEV, "nodev"),
];

fn each(options: &[String]) -> impl Iterator<Item = &str> {
    let all = options.iter().flat_map(|some| some.split(',')).map(str::trim);
    all.filter(|option| !matches!(*option, "" | "defaults"))
}

/// Refuses the options of file systems, which a folder cannot have by itself.
pub fn check(options: &[String]) -> Result<(), FolderError> {
    let is_known = |option: &&str| {
        FLAGS.iter().any(|(flag, undoing)| flag == option || undoing.contains(option))
    };
    let unknown = each(options).find(|option| !is_known(option));
    unknown.map_or(Ok(()), |option| Err(FolderError::MountOption(option.to_owned())))
}

/// As with `mount`, of two options that contradict each other the later one counts.
fn asked(options: &[String]) -> Vec<&'static str> {
    let is_set = |(flag, undoing): &&(&str, &[&str])| {
        let about_it = each(options).filter(|option| option == flag || undoing.contains(option));
        about_it.last() == Some(*flag)
    };
    FLAGS.iter().filter(is_set).map(|(flag, _)| *flag).collect()
}

/// The folder as containers get it with these options.
pub fn mounted(folder: PathBuf, options: &[String]) -> Result<Mounted, MountError> {
    let mut flags = asked(options);
    if !flags.is_empty() {
        flags.extend(of_the_host(&folder)?);
        flags.sort_unstable();
        flags.dedup();
    }
    let read_only = flags.contains(&"ro");
    flags.retain(|flag| *flag != "ro");
    Ok(Mounted { read_only, flags, ..Mounted::at(folder) })
}

fn of_the_host(folder: &Path) -> Result<Vec<&'static str>, MountError> {
    let found = statvfs(folder).map_err(std::io::Error::from);
    let set = found.map_err(MountError::io("read the mount flags of", folder))?.flags();
    Ok(OF_THE_HOST.iter().filter(|(bit, _)| set.contains(*bit)).map(|(_, flag)| *flag).collect())
}

#[cfg(test)]
mod tests {
    use skiff_host::mounts;

    use super::*;

    fn options(text: &str) -> Vec<String> {
        text.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn the_later_option_counts_and_others_are_refused() {
        assert_eq!(asked(&options("ro,noexec nodev exec")), ["ro", "nodev"]);
        assert_eq!(asked(&options("noatime relatime rw")), ["relatime"]);
        assert_eq!(check(&options("defaults rw,nosuid atime")), Ok(()));
        assert_eq!(check(&options("ro,discard")), Err(FolderError::MountOption("discard".into())));
    }

    mod as_root {
        use super::*;

        #[test]
        fn no_option_allows_what_the_host_forbids() {
            let dir = tempfile::tempdir().expect("a folder");
            let flags = nix::mount::MsFlags::MS_NOSUID | nix::mount::MsFlags::MS_NODEV;
            nix::mount::mount(Some("tmpfs"), dir.path(), Some("tmpfs"), flags, None::<&str>)
                .expect("mounts: needs root");
            let found = mounted(dir.path().to_owned(), &options("ro noatime suid"));
            mounts::unmount_below(dir.path()).expect("unmounts");
            let found = found.expect("has flags");
            assert_eq!((found.read_only, found.flags), (true, vec!["noatime", "nodev", "nosuid"]));
        }
    }
}
