#!/usr/bin/env bash
# ./dev dist [--package] [amd64] [arm64]: builds the release artifacts into target/dist. The default is both
# architectures. --package builds only the Debian package, by default for this host's architecture.
set -euo pipefail
# shellcheck source=deploy/package/common.sh
. "$(dirname "$0")/common.sh"
cd "$repository"

glibc=2.28
target_dir=${CARGO_TARGET_DIR:-target}
output=$target_dir/dist
cache=${XDG_CACHE_HOME:-$HOME/.cache}/skiff
declare -A triples=([amd64]=x86_64-unknown-linux-gnu [arm64]=aarch64-unknown-linux-gnu)

# cargo-zigbuild links with Zig, which can target any architecture and glibc version.
use_zigbuild() {
    local root=$cache/cargo-zigbuild-0.24.1
    if [ ! -e "$root/complete" ]; then
        echo "installing: cargo-zigbuild and Zig into $root"
        python3 -m venv --clear "$root"
        "$root/bin/pip" install --quiet --disable-pip-version-check cargo-zigbuild==0.24.1 ziglang==0.15.2
        touch "$root/complete"
    fi
    PATH=$root/bin:$PATH
}

# Makes sure that the Rust toolchain on the PATH has the standard library for a target.
use_rust_for() { # TRIPLE
    local rust root
    rust=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
    root=$cache/rust-$rust-$1
    [ ! -d "$(rustc --print target-libdir --target "$1")" ] || return 0
    if [ ! -e "$root/complete" ]; then
        ! rustup target add "$1" 2>/dev/null || return 0
        command -v micromamba >/dev/null || fail "Rust cannot build for $1; install rustup and run: rustup target add $1"
        echo "installing: Rust for $1 into $root"
        micromamba create --quiet --yes --prefix "$root" --override-channels --channel conda-forge "rust=$rust" "rust-std-$1=$rust"
        touch "$root/complete"
    fi
    PATH=$root/bin:$PATH
}

tarball() { # BINARY ARCHITECTURE
    local work name=skiff_${version}_linux_$2
    work=$(mktemp -d)
    install -D -m 755 -t "$work/$name" "$1" deploy/install.sh
    install -D -m 644 -t "$work/$name/systemd" deploy/systemd/*
    install -m 644 LICENSE "$work/$name"
    archive "$work" "$name" | gzip -9n >"$output/$name.tar.gz"
    rm -r "$work"
}

only_package=no
if [ "${1:-}" = --package ]; then
    only_package=yes
    shift
    [ $# -gt 0 ] || set -- "$(dpkg --print-architecture)"
fi
[ $# -gt 0 ] || set -- amd64 arm64
for architecture in "$@"; do
    [ -n "${triples[$architecture]:-}" ] || fail "unknown architecture $architecture; expected amd64 or arm64"
done
deploy/install.sh --dist
use_zigbuild
tools/console/build.sh
mkdir -p "$output"
for architecture in "$@"; do
    triple=${triples[$architecture]}
    binary=$target_dir/$triple/release/skiff
    echo "building skiff $version for $architecture"
    # Crates with C code, and all that depend on them, are compiled again whenever this date changes.
    (use_rust_for "$triple"; SOURCE_DATE_EPOCH=0 cargo zigbuild --release --locked -p skiff --target "$triple.$glibc")
    printf '%s\n' "$(glibc_of "$binary")" "$glibc" | sort -CV || fail "$binary needs glibc $(glibc_of "$binary"), not $glibc"
    "$package_dir/deb.sh" "$binary" "$output"
    [ "$only_package" = no ] || continue
    tarball "$binary" "$architecture"
    "$package_dir/image.sh" "$binary" "$output"
done
cd "$output"
sha256sum "skiff_${version}_"* >SHA256SUMS
du -h "$PWD/skiff_${version}_"* "$PWD/SHA256SUMS"
