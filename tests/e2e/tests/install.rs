//! `deploy/install.sh` with the real apt and dpkg, on a private root with empty packages.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use skiff_e2e::cluster::{folder, root};

struct Debian {
    dir: tempfile::TempDir,
}

impl Debian {
    /// A host on which nothing is installed, and whose repository has what skiff needs to run.
    fn new() -> Self {
        let debian = Self { dir: folder() };
        let script = "mkdir -p bin repo usr/sbin etc/apt/{apt.conf,preferences,sources.list}.d var/log/apt \
                          var/lib/dpkg var/lib/apt/lists/partial var/cache/apt/archives/partial
                      touch var/lib/dpkg/status repo/Packages
                      echo \"deb [trusted=yes] file:$PWD/repo ./\" >etc/apt/sources.list
                      ln -s /usr/sbin/* bin && ln -sf /usr/bin/* bin && rm -f bin/containerd bin/runc";
        debian.shell(script);
        let dir = debian.dir.path().display();
        let config = format!(
            "Dir \"{dir}\"; Dir::State::status \"{dir}/var/lib/dpkg/status\"; APT::Sandbox::User \"root\";\n\
             DPkg::Options {{ \"--root={dir}\"; \"--log=/dev/null\"; }};\n"
        );
        fs::write(debian.path("apt.conf"), config).unwrap();
        for name in "containerd runc iptables ca-certificates".split(' ') {
            debian.publish(name, "1", "");
        }
        debian
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn shell(&self, script: &str) -> String {
        let mut bash = Command::new("bash");
        let output = bash.args(["-ec", script]).current_dir(self.dir.path()).output().unwrap();
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    /// Adds a package to the repository, and returns its file.
    fn publish(&self, name: &str, version: &str, relations: &str) -> String {
        let file = format!("{name}_{version}.deb");
        self.shell(&format!(
            "mkdir -p package/DEBIAN
             printf 'Package: {name}\\nVersion: {version}\\nArchitecture: all\\nMaintainer: none\\n\
             {relations}Description: empty\\n' >package/DEBIAN/control
             dpkg-deb --build package repo/{file}
             cat package/DEBIAN/control >>repo/Packages
             printf 'Filename: {file}\\nSize: %s\\nSHA256: %.64s\\n\\n' \
                 $(stat -c %s repo/{file}) \"$(sha256sum repo/{file})\" >>repo/Packages"
        ));
        file
    }

    fn preinstall(&self, name: &str, version: &str, relations: &str) {
        let file = self.publish(name, version, relations);
        self.shell(&format!("dpkg --root=$PWD --log=/dev/null --install repo/{file}"));
    }

    fn command(&self) -> Command {
        let mut command = Command::new(root().join("deploy/install.sh"));
        command
            .env("PATH", self.path("bin"))
            .env("APT_CONFIG", self.path("apt.conf"))
            .env("DPKG_ROOT", self.dir.path())
            .env("DPKG_ADMINDIR", self.path("var/lib/dpkg"));
        command
    }

    fn install_sh(&self) -> Output {
        self.command().output().unwrap()
    }

    fn installed(&self) -> String {
        self.shell(
            "dpkg-query --admindir=var/lib/dpkg -W -f '${db:Status-Status} ${Package}=${Version}\\n' |
                 sed -n 's/^installed //p' | xargs",
        )
    }
}

fn assert_succeeds(output: &Output) {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

fn assert_stops_for(debian: &Debian, package: &str) {
    let before = debian.installed();
    let output = debian.install_sh();
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(debian.installed(), before);
    assert!(error.contains(&format!("would remove or downgrade: {package}.")), "{error}");
    assert!(!output.status.success());
}

#[test]
fn a_bare_host_gets_a_container_runtime() {
    let debian = Debian::new();
    debian.publish("nftables", "1", "");
    assert_succeeds(&debian.install_sh());
    assert!(debian.installed().contains("containerd=1 iptables=1 nftables=1"));
    assert!(!Path::exists(&debian.path("usr/sbin/policy-rc.d")));
}

#[test]
fn dockers_containerd_is_used_and_stays() {
    let debian = Debian::new();
    debian.publish("nftables", "1", "");
    debian.preinstall(
        "containerd.io",
        "2",
        "Provides: containerd, runc\\nConflicts: containerd, runc\\n",
    );
    debian.preinstall("docker-ce", "2", "Depends: containerd.io\\n");
    debian.shell("ln -s true bin/containerd && ln -s true bin/runc");
    assert_succeeds(&debian.install_sh());
    assert_eq!(
        debian.installed().trim(),
        "ca-certificates=1 containerd.io=2 docker-ce=2 iptables=1 nftables=1"
    );
}

#[test]
fn a_conflict_stops_the_installation() {
    let debian = Debian::new();
    debian.publish("nftables", "1", "Conflicts: firewall\\n");
    debian.preinstall("firewall", "1", "");
    assert_stops_for(&debian, "firewall");
}

#[test]
fn a_downgrade_stops_the_installation() {
    let debian = Debian::new();
    debian.publish("library", "1", "");
    debian.preinstall("library", "2", "");
    debian.publish("nftables", "1", "Depends: library (= 1)\\n");
    let pin = "Package: library\nPin: version 1\nPin-Priority: 1001\n";
    fs::write(debian.path("etc/apt/preferences"), pin).unwrap();
    fs::write(debian.path("etc/apt/apt.conf.d/99"), "APT::Get::allow-downgrades \"true\";")
        .unwrap();
    assert_stops_for(&debian, "library");
}

#[test]
fn a_wrong_binary_path_stops_the_installation_before_apt_runs() {
    // The repository lacks nftables, so apt fails before a service can be installed on this host.
    let debian = Debian::new();
    for path in [debian.path("missing"), debian.path("apt.conf"), debian.path("bin")] {
        let output = debian.command().arg("--server").env("SKIFF_BINARY", &path).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        let expected = format!("SKIFF_BINARY={} is not an executable file", path.display());
        assert!(error.contains(&expected), "{error}");
        assert!(!output.status.success());
    }
}

#[test]
fn a_binary_that_does_not_run_stops_the_installation_before_apt_runs() {
    use std::os::unix::fs::PermissionsExt;

    let debian = Debian::new();
    // The machine type in the ELF header, changed to one that no host has.
    let mut program = fs::read("/bin/true").unwrap();
    program[18..20].copy_from_slice(&[0xfe, 0xfe]);
    fs::write(debian.path("foreign"), program).unwrap();
    fs::set_permissions(debian.path("foreign"), fs::Permissions::from_mode(0o755)).unwrap();
    let other_architecture = debian.path("repo").join(debian.publish("skiff", "1", ""));
    for (variable, path, expected) in [
        ("SKIFF_BINARY", debian.path("foreign"), "does not run on this host"),
        ("SKIFF_BINARY", "/bin/true".into(), "does not run on this host"),
        ("SKIFF_PACKAGE", debian.path("foreign"), "is not a skiff package"),
        ("SKIFF_PACKAGE", other_architecture, "is for all; use the package for"),
    ] {
        let output = debian.command().arg("--server").env(variable, &path).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains(expected) && !output.status.success(), "{error}");
    }
}

#[test]
fn a_host_without_apt_gets_its_packages_from_dnf() {
    let host = Debian::new();
    let publish = |name: &str, provides: &str| {
        host.shell(&format!(
            "printf 'Name: {name}\\nVersion: 1\\nRelease: 1\\nBuildArch: noarch\\nProvides: {provides}\\n\
             Summary: empty\\nLicense: none\\n%%description\\n%%files\\n' >package.spec
             HOME=$PWD rpmbuild --quiet -bb --define \"_rpmdir $PWD/rpms\" package.spec
             createrepo_c --quiet rpms"
        ));
    };
    host.shell(
        r#"rm bin/{apt-get,dnf,iptables,nft}
           cat >bin/dnf <<END
#!/bin/sh
exec /usr/bin/dnf --installroot "$PWD/root" --releasever 9 --repofrompath "test,$PWD/rpms" --repo test --nogpgcheck --refresh "\$@"
END
           chmod +x bin/dnf"#,
    );
    // RHEL 9 has these names.
    publish("iptables-nft", "iptables");
    publish("nftables", "nftables");
    let output = host.install_sh();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("enable EPEL or Docker's repository"), "{error}");
    assert!(!output.status.success());

    publish("containerd.io", "containerd runc");
    assert_succeeds(&host.install_sh());
    assert_eq!(
        host.shell("rpm --root $PWD/root -qa --queryformat '%{NAME}\\n' | sort | xargs"),
        "containerd.io iptables-nft nftables\n"
    );
}

#[test]
fn a_purge_follows_no_link_crosses_no_mount_and_keeps_foreign_files() {
    let mut purge = std::process::Command::new("unshare");
    purge.arg("--mount").args(["tests/e2e/tests/purge.sh", "deploy/package/postrm"]);
    assert!(
        purge.current_dir(skiff_e2e::cluster::root()).status().expect("unshare starts").success()
    );
}
