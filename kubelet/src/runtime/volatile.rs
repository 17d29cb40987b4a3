//! Mounts writable layers with overlayfs's `volatile` option. Otherwise unmounting one flushes the whole
//! underlying file system. No container is started again after a reboot, so its layer need not be durable.

use std::path::Path;

use containerd_client::types::Mount;

const OPTION: &str = "volatile";
const MIN_KERNEL: [u32; 2] = [5, 10];

pub(super) fn apply(rootfs: &mut [Mount]) {
    let Ok(system) = nix::sys::utsname::uname() else { return };
    let release = system.release().to_string_lossy();
    if release.split(['.', '-']).map_while(|part| part.parse::<u32>().ok()).lt(MIN_KERNEL) {
        return;
    }
    for mount in rootfs.iter_mut().filter(|mount| mount.r#type == "overlay") {
        if let Some(dir) = mount.options.iter().find_map(|option| option.strip_prefix("workdir=")) {
            // An interrupted start leaves this marker, with which the kernel rejects the mount.
            let _ = skiff_host::tree::remove(&Path::new(dir).join("work/incompat").join(OPTION));
            mount.options.push(OPTION.into());
        }
    }
}
