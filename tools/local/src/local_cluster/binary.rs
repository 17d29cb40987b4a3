//! The cluster's own name for the skiff binary that its nodes run. A node runs it again for each restart
//! and as its CNI plugin, when the user's file may have been deleted.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use skiff_host::file::{Pending, Survives};

use super::spec::CLUSTER_MOUNT;
use super::state::{Cluster, entries};

const DIR: &str = "bin";

/// Links or copies the binary into the cluster's directory. Returns its path on a node.
pub fn install(cluster: &Cluster, binary: &Path) -> io::Result<PathBuf> {
    let mut source = File::open(binary)?;
    let (file, real) = (source.metadata()?, binary.canonicalize().unwrap_or_default());
    // The node group command of a lab runs on a server.
    if real.starts_with(CLUSTER_MOUNT) {
        return Ok(real);
    }
    let version = format!(
        "{}-{}-{}-{}.{}",
        file.dev(),
        file.ino(),
        file.len(),
        file.mtime(),
        file.mtime_nsec()
    );
    let name = Path::new(DIR).join(version).join("skiff");
    let own = cluster.dir.join(&name);
    fs::create_dir_all(skiff_host::file::parent(&own))?;
    // The kernel refuses a link to another file system or to another user's file. Clusters share the copy then.
    let clusters = skiff_host::file::parent(&cluster.dir);
    let copies = entries(clusters).into_iter().map(|other| clusters.join(other).join(&name));
    let is_linked = own.exists()
        || [real].into_iter().chain(copies).any(|from| fs::hard_link(from, &own).is_ok());
    if !is_linked {
        let copy = Pending::create(own.with_extension(std::process::id().to_string()), 0o755)?;
        io::copy(&mut source, &mut copy.file())?;
        copy.file().set_permissions(fs::Permissions::from_mode(0o755))?;
        copy.commit(&own, Survives::Restart)?;
    }
    Ok(Path::new(CLUSTER_MOUNT).join(name))
}

/// For a cluster whose nodes are off. A copy may be incomplete after a power cut.
pub fn remove_all(cluster: &Cluster) -> io::Result<()> {
    skiff_host::tree::remove(&cluster.dir.join(DIR))
}
