#!/usr/bin/env bash
# image.sh BINARY OUTPUT_DIR: builds the container image of a complete node from Debian's packages, without a container
# engine, and prints the archive's path. The archive is both an OCI layout and a `docker load` archive.
set -euo pipefail
# shellcheck source=deploy/package/common.sh
. "$(dirname "$0")/common.sh"

[ $# -eq 2 ] || fail "usage: image.sh BINARY OUTPUT_DIR"
binary=$1
architecture=$(architecture_of "$binary")
require mmdebstrap mmdebstrap
name=localhost/skiff:$version
packages=base-files,containerd,runc,iptables,nftables,iproute2,conntrack,ca-certificates,netbase,tini,libgcc-s1
packages+=,dash,coreutils,grep,sed,mount,kmod,procps,curl
# shellcheck disable=SC2016 # apt expands it.
mirror=${SKIFF_DEBIAN_MIRROR:-$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' 'Identifier: Packages' | sed -n 1p)}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
chmod 755 "$work"
root=$work/root layout=$work/layout

# Packages are only unpacked, so that no program of the image's architecture has to run here.
mmdebstrap --mode=chrootless --variant=extract --architectures="$architecture" --include="$packages" \
    --skip=check/chrootless trixie "$root" ${mirror:+"$mirror"} >&2

# What the packages' scripts would have set up.
for program in ip{,6}tables{,-save,-restore}; do ln -s xtables-nft-multi "$root/usr/sbin/$program"; done
mkdir -p "$root"/{etc/ssl/certs,etc/skiff,var/lib/skiff,var/log,run,tmp,root}
cat "$root"/usr/share/ca-certificates/mozilla/*.crt >"$root/etc/ssl/certs/ca-certificates.crt"
echo 'root:x:0:0:root:/root:/bin/sh' >"$root/etc/passwd"
echo 'root:x:0:' >"$root/etc/group"
chmod 1777 "$root/tmp"
ln -sfn /run "$root/var/run"
rm -rf "$root"/usr/share/{man,info,locale} "$root"/var/{cache,lib}/apt "$root"/etc/{apt,hostname,resolv.conf} "${root:?}"/dev/*
find "$root/usr/share/doc" -type f ! -name copyright -delete

install -m 755 "$binary" "$root/usr/bin/skiff"
install -m 755 "$package_dir/entrypoint.sh" "$root/usr/bin/skiff-entrypoint"
ln -s skiff "$root/usr/bin/kubectl"

mkdir -p "$layout/blobs/sha256"
digest() { sha256sum "$1" | cut -d' ' -f1; }
# Copies a file into the layout, and prints the fields of its descriptor.
add_blob() { # FILE MEDIA_TYPE
    cp "$1" "$layout/blobs/sha256/$(digest "$1")"
    printf '"mediaType":"application/vnd.oci.image.%s","digest":"sha256:%s","size":%s' "$2" "$(digest "$1")" "$(stat -c %s "$1")"
}

archive "$root" . >"$work/layer.tar"
gzip -n "-${SKIFF_IMAGE_COMPRESSION:-6}" <"$work/layer.tar" >"$work/layer"
platform="\"architecture\":\"$architecture\",\"os\":\"linux\""
# Overlayfs cannot use the container's own file system, so the data directory is a volume.
cat >"$work/config" <<END
{$platform,"created":"$(date --utc --date "@$SOURCE_DATE_EPOCH" +%FT%TZ)",
 "config":{"Entrypoint":["/usr/bin/tini","--","skiff-entrypoint"],"Cmd":["server"],
  "Env":["PATH=/usr/sbin:/usr/bin","SKIFF_CONFIG_FILE=/etc/skiff/config.yaml"],
  "Volumes":{"/var/lib/skiff":{},"/var/log":{}},"ExposedPorts":{"6443/tcp":{},"80/tcp":{},"443/tcp":{}}},
 "rootfs":{"type":"layers","diff_ids":["sha256:$(digest "$work/layer.tar")"]}}
END
cat >"$work/manifest" <<END
{"schemaVersion":2,"mediaType":"application/vnd.oci.image.manifest.v1+json",
 "config":{$(add_blob "$work/config" config.v1+json)},"layers":[{$(add_blob "$work/layer" layer.v1.tar+gzip)}]}
END
cat >"$layout/index.json" <<END
{"schemaVersion":2,"manifests":[{$(add_blob "$work/manifest" manifest.v1+json),"platform":{$platform},
 "annotations":{"io.containerd.image.name":"$name","org.opencontainers.image.ref.name":"$name"}}]}
END
cat >"$layout/manifest.json" <<END
[{"Config":"blobs/sha256/$(digest "$work/config")","RepoTags":["$name"],"Layers":["blobs/sha256/$(digest "$work/layer")"]}]
END
echo '{"imageLayoutVersion":"1.0.0"}' >"$layout/oci-layout"

mkdir -p "$2"
image=$2/skiff_${version}_image_$architecture.tar
archive "$layout" blobs index.json manifest.json oci-layout >"$image"
echo "$image"
