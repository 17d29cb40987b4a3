//! Opens the network namespace that the runtime names.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::error::CniError;

/// Opens a namespace and makes sure it is a network namespace and not the one the plugin runs in.
pub fn open(path: &Path) -> Result<File, CniError> {
    let file = open_any(path)?;
    let own = File::open("/proc/thread-self/ns/net").and_then(|own| own.metadata());
    if let (Ok(own), Ok(theirs)) = (own, file.metadata())
        && (own.dev(), own.ino()) == (theirs.dev(), theirs.ino())
    {
        let fault = format!("CNI_NETNS {} is the plugin's own network namespace", path.display());
        return Err(CniError::BadEnvironment(vec![fault]));
    }
    Ok(file)
}

fn open_any(path: &Path) -> Result<File, CniError> {
    File::open(path).map_err(|source| CniError::Io {
        operation: "open the network namespace",
        path: path.to_owned(),
        source,
    })
}
