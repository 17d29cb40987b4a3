//! The disk of `--unsafe-no-fsync`, which only tests get.

use std::io::Result;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use skiff_store::wal::disk::{Disk, DiskFile, Lock, RealDisk};

/// A disk that does not wait for its writes.
pub fn unsynced_disk() -> Arc<dyn Disk> {
    Arc::new(NoSync(RealDisk))
}

struct NoSync<T>(T);

macro_rules! delegate {
    ($(fn $name:ident($($argument:ident: $type:ty),*) $(-> $result:ty)?;)*) => {
        $(fn $name(&self, $($argument: $type),*) $(-> $result)? { self.0.$name($($argument),*) })*
    };
}

impl DiskFile for NoSync<Arc<dyn DiskFile>> {
    fn sync(&self) -> Result<()> {
        Ok(())
    }

    delegate! {
        fn read_at(buffer: &mut [u8], offset: u64) -> Result<usize>;
        fn write_at(bytes: &[u8], offset: u64) -> Result<()>;
        fn len() -> Result<u64>;
    }
}

impl Disk for NoSync<RealDisk> {
    fn create(&self, path: &Path, reserve: u64) -> Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(NoSync(self.0.create(path, reserve)?)))
    }

    fn open(&self, path: &Path) -> Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(NoSync(self.0.open(path)?)))
    }

    fn sync_folder(&self, _: &Path) -> Result<()> {
        Ok(())
    }

    delegate! {
        fn exists(path: &Path) -> bool;
        fn list(path: &Path) -> Result<Vec<PathBuf>>;
        fn rename(from: &Path, to: &Path) -> Result<()>;
        fn remove(path: &Path) -> Result<()>;
        fn create_folder(path: &Path) -> Result<()>;
        fn remove_folder(path: &Path) -> Result<()>;
        fn free_bytes(path: &Path) -> Result<u64>;
        fn wait_for_space();
        fn lock(path: &Path) -> Result<Lock>;
    }
}
