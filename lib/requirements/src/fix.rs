//! Chooses the instruction that fixes a requirement on a system. Pure.

use std::path::Path;

use crate::system::{Distribution, System};
use crate::{Cause, Requirement};

pub fn of(requirement: Requirement, cause: &Cause, system: &System) -> String {
    let fix = match cause {
        Cause::NotInstalled => {
            let packages = requirement.program().map(|(_, package)| package);
            install(packages.as_slice(), system)
        }
        Cause::NoModule => load(requirement.modules(), system),
        Cause::Noexec(mount_point) => allow_programs(mount_point),
        Cause::NotMounted => "run `sudo mount -t cgroup2 none /sys/fs/cgroup`".to_owned(),
        Cause::ControllerDisabled => enable(requirement.controller().unwrap_or_default(), system),
        Cause::ReadOnly(_) => {
            "mount /sys/fs/cgroup read-write; a container must be privileged".to_owned()
        }
        Cause::TooManyNamespaces => {
            "run `sudo sysctl user.max_net_namespaces=16384`, or set a higher value".to_owned()
        }
        Cause::MountsDenied if system.is_container => {
            "allow nesting in the container's configuration, and restart it: \
             `lxc.apparmor.allow_nesting = 1` in LXC, `features: nesting=1` in Proxmox, or \
             `security.nesting=true` in Incus and LXD"
                .to_owned()
        }
        Cause::MountsDenied => {
            "run skiff unconfined; `sudo journalctl -k -g DENIED` names the profile".to_owned()
        }
        Cause::ProcessesInRootCgroup => {
            "move them before skiff starts, with `cd /sys/fs/cgroup && mkdir init && \
             xargs -n1 <cgroup.procs >init/cgroup.procs`, or use skiff's node image"
                .to_owned()
        }
        Cause::PodsOnPlainBridge => {
            "restart the node's container or local cluster. Pods that start then do not need it"
                .to_owned()
        }
        Cause::Failed(_) => match requirement {
            Requirement::Openat2 => {
                "use Linux 5.6 or later, without a seccomp filter that blocks this system call"
                    .to_owned()
            }
            Requirement::PolicyRules => load(requirement.modules(), system),
            _ => "run skiff as root, with CAP_SYS_ADMIN and CAP_NET_ADMIN".to_owned(),
        },
    };
    match alternative(requirement) {
        Some(alternative) => format!("{fix}. Alternatively, {alternative}"),
        None => fix,
    }
}

/// A change of the configuration that removes the requirement.
fn alternative(requirement: Requirement) -> Option<&'static str> {
    match requirement {
        Requirement::ExecutableDataDir => Some("use a --data-dir on another file system"),
        Requirement::PolicyRules | Requirement::AddressFilters => {
            Some("pass --disable network-policy")
        }
        Requirement::Vxlan => {
            Some("if all nodes share a link, start the server with --network-backend host-gw")
        }
        Requirement::Ipvs | Requirement::Dummy => Some("choose another proxy mode"),
        _ => None,
    }
}

pub fn install(packages: &[&str], system: &System) -> String {
    let names = packages.join(" ");
    let rpm_names = packages.iter().map(|name| rpm_name(name)).collect::<Vec<_>>().join(" ");
    match system.distribution {
        Distribution::Debian | Distribution::Ubuntu(_) => {
            format!("run `sudo apt-get install {names}`")
        }
        Distribution::Rhel if packages.contains(&"containerd") => {
            format!("enable EPEL or Docker's repository, and run `sudo dnf install {rpm_names}`")
        }
        Distribution::Fedora | Distribution::Rhel => format!("run `sudo dnf install {rpm_names}`"),
        Distribution::Other => format!("install {names} with your package manager"),
    }
}

fn rpm_name(debian_name: &str) -> &str {
    match debian_name {
        "uidmap" => "shadow-utils",
        same => same,
    }
}

pub fn load(modules: &[&str], system: &System) -> String {
    let all = if modules.len() > 1 { "-a " } else { "" };
    let modprobe = format!("sudo modprobe {all}{}", modules.join(" "));
    if system.is_container {
        return format!("run `{modprobe}` on the container's host");
    }
    if modules.iter().all(|module| system.has_module_file(module)) {
        return format!("run `{modprobe}`");
    }
    let fix = match module_package_command(system) {
        Some(install) => format!("run `sudo {install} && {modprobe}`"),
        None => {
            format!("install the modules of Linux {}, and run `{modprobe}`", system.kernel_release)
        }
    };
    if system.module_index.is_none() {
        return format!("reboot if the kernel was upgraded, or else {fix}");
    }
    fix
}

/// It names the running kernel where it can, because the newest package may be for a later one.
fn module_package_command(system: &System) -> Option<String> {
    let release = &system.kernel_release;
    let is_pi = release.ends_with("-raspi");
    Some(match system.distribution {
        Distribution::Debian => format!("apt-get install --reinstall linux-image-{release}"),
        // The first package keeps the modules installed when the kernel is upgraded.
        Distribution::Ubuntu(Some(..24)) if is_pi => {
            format!("apt-get install linux-modules-extra-raspi linux-modules-extra-{release}")
        }
        Distribution::Ubuntu(None | Some(..=24)) if !is_pi && system.module_index.is_some() => {
            format!("apt-get install linux-modules-extra-{release}")
        }
        Distribution::Ubuntu(_) => format!("apt-get install --reinstall linux-modules-{release}"),
        Distribution::Fedora | Distribution::Rhel => {
            format!("dnf install kernel-modules-extra-{release}")
        }
        Distribution::Other => return None,
    })
}

fn allow_programs(mount_point: &Path) -> String {
    let mount_point = mount_point.display().to_string();
    let is_plain = mount_point.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c));
    let quoted =
        if is_plain { mount_point } else { format!("'{}'", mount_point.replace('\'', r"'\''")) };
    format!(
        "run `sudo mount -o remount,exec {quoted}`, and remove noexec from its line in /etc/fstab"
    )
}

fn enable(controller: &str, system: &System) -> String {
    let enable = format!("cgroup_enable={controller}");
    // A Raspberry Pi's device tree disables the controller, so there is no option to remove.
    if let Some(file) = system.pi_option_file {
        return format!("run `sudo sed -i '1s/$/ {enable}/' {file}`, and reboot");
    }
    let Some(disable) = system.option_that_disables(controller) else {
        if system.is_container {
            return format!("delegate the {controller} controller to this container");
        }
        return format!("boot a kernel that has this controller, with the option {enable}");
    };
    match system.distribution {
        _ if system.is_container => format!(
            "boot the container's host without the kernel option {disable}, or on a Raspberry Pi with {enable}"
        ),
        Distribution::Debian | Distribution::Ubuntu(_) => {
            format!("remove {disable} from /etc/default/grub, run `sudo update-grub`, and reboot")
        }
        Distribution::Fedora | Distribution::Rhel => {
            format!("run `sudo grubby --update-kernel=ALL --remove-args={disable}`, and reboot")
        }
        Distribution::Other => format!("boot without the kernel option {disable}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A system that has the module `veth` and no other.
    fn system(distribution: Distribution, release: &str) -> System {
        System {
            distribution,
            kernel_release: release.into(),
            kernel_options: "ro cgroup_disable=io,memory quiet".into(),
            module_index: Some("kernel/drivers/net/veth.ko.xz:\n".into()),
            ..System::default()
        }
    }

    #[test]
    fn a_missing_module_names_the_package_of_the_distribution() {
        for (distribution, release, command) in [
            (Distribution::Rhel, "6.12.el10", "dnf install kernel-modules-extra-6.12.el10"),
            (Distribution::Fedora, "6.17.fc43", "dnf install kernel-modules-extra-6.17.fc43"),
            (Distribution::Debian, "6.12-v8", "apt-get install --reinstall linux-image-6.12-v8"),
            (
                Distribution::Ubuntu(Some(22)),
                "5.15-raspi",
                "apt-get install linux-modules-extra-raspi linux-modules-extra-5.15-raspi",
            ),
            (
                Distribution::Ubuntu(Some(24)),
                "6.8-raspi",
                "apt-get install --reinstall linux-modules-6.8-raspi",
            ),
            (
                Distribution::Ubuntu(Some(24)),
                "6.8-aws",
                "apt-get install linux-modules-extra-6.8-aws",
            ),
        ] {
            let fix =
                of(Requirement::BrNetfilter, &Cause::NoModule, &system(distribution, release));
            assert_eq!(fix, format!("run `sudo {command} && sudo modprobe br_netfilter`"));
        }
    }

    #[test]
    fn a_package_is_not_suggested_where_it_would_not_help() {
        let rocky = system(Distribution::Rhel, "6.12");
        assert_eq!(load(&["veth"], &rocky), "run `sudo modprobe veth`");
        let container = System { is_container: true, ..rocky.clone() };
        assert_eq!(
            load(&["a", "b"], &container),
            "run `sudo modprobe -a a b` on the container's host"
        );
        let upgraded = System { module_index: None, ..rocky };
        assert!(load(&["veth"], &upgraded).starts_with("reboot if the kernel was upgraded"));
    }

    #[test]
    fn a_disabled_controller_names_the_boot_option_and_its_place() {
        let check = |system: System, expected: &str| {
            let fix = of(Requirement::MemoryController, &Cause::ControllerDisabled, &system);
            assert_eq!(fix, expected);
        };
        let debian = system(Distribution::Debian, "6.12");
        check(
            System { pi_option_file: Some("/boot/firmware/cmdline.txt"), ..debian.clone() },
            "run `sudo sed -i '1s/$/ cgroup_enable=memory/' /boot/firmware/cmdline.txt`, and reboot",
        );
        check(
            debian.clone(),
            "remove cgroup_disable=io,memory from /etc/default/grub, run `sudo update-grub`, and reboot",
        );
        check(
            system(Distribution::Rhel, "6.12"),
            "run `sudo grubby --update-kernel=ALL --remove-args=cgroup_disable=io,memory`, and reboot",
        );
        check(
            System { kernel_options: "cgroup_disable=io".into(), is_container: true, ..debian },
            "delegate the memory controller to this container",
        );
    }

    #[test]
    fn a_program_is_installed_with_the_package_manager_of_the_distribution() {
        let fix = |requirement, distribution| {
            of(requirement, &Cause::NotInstalled, &system(distribution, ""))
        };
        assert_eq!(
            fix(Requirement::Nft, Distribution::Debian),
            "run `sudo apt-get install nftables`"
        );
        assert_eq!(fix(Requirement::Nft, Distribution::Rhel), "run `sudo dnf install nftables`");
        assert!(fix(Requirement::Containerd, Distribution::Rhel).starts_with("enable EPEL"));
    }

    #[test]
    fn a_mount_point_is_quoted_for_the_shell() {
        assert!(allow_programs(Path::new("/var")).contains("remount,exec /var`"));
        assert!(allow_programs(Path::new("/Al's disk")).contains(r"remount,exec '/Al'\''s disk'`"));
    }
}
