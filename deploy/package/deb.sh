#!/usr/bin/env bash
# deb.sh BINARY OUTPUT_DIR: packs a skiff binary into a Debian package, and prints the package's path.
set -euo pipefail
# shellcheck source=deploy/package/common.sh
. "$(dirname "$0")/common.sh"

[ $# -eq 2 ] || fail "usage: deb.sh BINARY OUTPUT_DIR"
binary=$1
architecture=$(architecture_of "$binary")
require dpkg-deb dpkg
maintainer=${SKIFF_MAINTAINER:-$(git -C "$repository" log -1 --format='%an <%ae>' 2>/dev/null)} ||
    fail "set SKIFF_MAINTAINER to the package maintainer, as 'NAME <ADDRESS>'"
root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
chmod 755 "$root"

put() { install -D -m "${2:-644}" /dev/stdin "$root/$1"; } # PATH [MODE]
completion() { sed s/PROGRAM/skiff/g "$repository/tools/cli/src/verbs/completion/$1.sh"; }

put usr/bin/skiff 755 <"$binary"
put usr/share/skiff/kubectl 755 <"$package_dir/kubectl.sh"
put usr/share/skiff/apparmor <"$package_dir/apparmor"
put etc/skiff/config.yaml 600 <"$package_dir/config.yaml"
sed -e '/^#/d' -e 's|/usr/local/bin/|/usr/bin/|' -e '/^Description=/a Documentation=man:skiff(1)' \
    -e 's|^EnvironmentFile=/|Environment=SKIFF_ARGS=server SKIFF_CONFIG_FILE=/etc/skiff/config.yaml\nEnvironmentFile=-/|' \
    "$repository/deploy/systemd/skiff.service" | put usr/lib/systemd/system/skiff.service
sed -e '/^#/d' -e 's|/usr/local/bin/|/usr/bin/|' -e '/^Description=/a Documentation=man:skiff(1)' \
    "$repository/deploy/systemd/skiff-shutdown.service" | put usr/lib/systemd/system/skiff-shutdown.service
printf 'overlay\nbr_netfilter\n' | put usr/lib/modules-load.d/skiff.conf
completion bash | put usr/share/bash-completion/completions/skiff
completion fish | put usr/share/fish/vendor_completions.d/skiff.fish
# zsh runs this file as the function's body on the first completion.
{ completion zsh; echo '_skiff "$@"'; } | put usr/share/zsh/vendor-completions/_skiff
gzip -9n <"$package_dir/skiff.1" | put usr/share/man/man1/skiff.1.gz
put usr/share/doc/skiff/copyright <<END
Copyright: The skiff authors

skiff is licensed under the Apache License, Version 2.0. On Debian systems,
its text is in /usr/share/common-licenses/Apache-2.0.
END
gzip -9n <<END | put usr/share/doc/skiff/changelog.gz
skiff ($version) unstable; urgency=medium

  * Release $version.

 -- $maintainer  $(date --utc --rfc-email --date "@$SOURCE_DATE_EPOCH")
END

size=$(du -sk --apparent-size "$root" | cut -f1)
checksums=$(cd "$root" && find usr -type f | sort | xargs md5sum)
libraries="libc6 (>= $(glibc_of "$binary"))"
[[ $(readelf --dynamic "$binary") != *libgcc_s* ]] || libraries+=", libgcc-s1"
put DEBIAN/md5sums <<<"$checksums"
put DEBIAN/conffiles <<</etc/skiff/config.yaml
for script in postinst prerm postrm; do put "DEBIAN/$script" 755 <"$package_dir/$script"; done
put DEBIAN/control <<END
Package: skiff
Version: $version
Architecture: $architecture
Maintainer: $maintainer
Installed-Size: $size
Depends: $libraries, containerd | containerd.io, nftables, ca-certificates
Recommends: crun, iptables, kmod, uidmap, slirp4netns | passt, dbus-user-session
Section: admin
Priority: optional
Description: Kubernetes-compatible cluster in one binary
 skiff contains a store, an API server, controllers, a scheduler, a kubelet,
 a pod network, a Service proxy, an ingress, DNS and a kubectl-like client.
 .
 This package starts a single-node cluster as a systemd service. The host can
 also join a cluster as a server or as an agent.
END

mkdir -p "$2"
package=$2/skiff_${version}_$architecture.deb
# Debian 11 cannot unpack zstd, which is Ubuntu's default.
if [ "$architecture" = amd64 ] && [ -z "${SKIFF_DEB_COMPRESSION:-}" ]; then
    # dpkg can read xz's filter for x86 code, which makes the package smaller, but cannot write it.
    require xz xz-utils
    dpkg-deb --root-owner-group -Znone --build "$root" "$package" >&2
    ar x --output "$root" "$package"
    xz --x86 --lzma2=preset=6,dict=32MiB "$root/control.tar" "$root/data.tar"
    rm "$package"
    ar qcD "$package" "$root"/{debian-binary,control.tar.xz,data.tar.xz}
elif [ "${SKIFF_DEB_COMPRESSION:-}" = none ]; then
    dpkg-deb --root-owner-group -Znone --build "$root" "$package" >&2
else
    dpkg-deb --root-owner-group -Zxz "-z${SKIFF_DEB_COMPRESSION:-6}" --build "$root" "$package" >&2
fi
echo "$package"
