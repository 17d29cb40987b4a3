//! The handlers that RuntimeClasses may name: OCI runtimes that lie beside runc on this node.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::PathBuf;

use tonic::Status;

use super::Inner;

/// What every node has.
pub(super) const RUNC: &str = "runc";
/// Handlers and their programs. Whatever else lies in the path need not be a runtime.
const KNOWN: [(&str, &str); 3] =
    [("crun", "crun"), ("youki", "youki"), ("nvidia", "nvidia-container-runtime")];

/// Programs by their handlers.
pub type Handlers = BTreeMap<String, PathBuf>;

/// Those that lie in the path.
pub fn installed(path: &OsStr) -> Handlers {
    let find = |program: &str| {
        std::env::split_paths(path).map(|dir| dir.join(program)).find(|found| found.is_file())
    };
    let known = KNOWN.into_iter();
    known.filter_map(|(handler, program)| Some((handler.to_owned(), find(program)?))).collect()
}

impl Inner {
    /// `None`: `runc` in the path.
    pub(super) fn oci_runtime(&self, handler: &str) -> Result<Option<&PathBuf>, Status> {
        if matches!(handler, "" | RUNC) {
            return Ok(self.config.runtime_binary.as_ref());
        }
        self.config.handlers.get(handler).map(Some).ok_or_else(|| {
            let known = self.config.handlers.keys().map(String::as_str);
            let known: Vec<&str> = std::iter::once(RUNC).chain(known).collect();
            Status::failed_precondition(format!(
                "no runtime for {handler:?} is configured; this node has {}",
                known.join(", ")
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runtimes_are_found_in_the_path() {
        let dir = tempfile::tempdir().expect("a folder");
        for name in ["crun", "reboot"] {
            std::fs::write(dir.path().join(name), "").expect("written");
        }
        let path = std::env::join_paths(["/nowhere".as_ref(), dir.path()]).expect("a path");
        let crun = ("crun".to_owned(), dir.path().join("crun"));
        assert_eq!(installed(&path), Handlers::from([crun]));
        assert_eq!(installed(OsStr::new("")), Handlers::new());
    }
}
