#!/usr/bin/env bash
# ./dev dist [--package] [--no-training] [amd64] [arm64]: builds the release artifacts into target/dist. The default is
# both architectures. --package builds only the Debian package, by default for this host's architecture.
# The binary for this host's architecture is optimized with a profile of deploy/training, unless --no-training is given.
set -euo pipefail
# shellcheck source=deploy/package/common.sh
. "$(dirname "$0")/common.sh"
cd "$repository"

glibc=2.28
target_dir=${CARGO_TARGET_DIR:-target}
output=$target_dir/dist
training=$(realpath -m "$target_dir/training")
profile=$training/skiff.profdata
host_architecture=$(dpkg --print-architecture)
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

# Prints the llvm-profdata of the Rust toolchain. That of another LLVM version cannot read the counters.
find_profdata() {
    local program llvm
    program=$(rustc --print target-libdir)/../bin/llvm-profdata
    llvm=$(rustc --version --verbose | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
    if [ -x "$program" ] || { rustup component add llvm-tools >&2 && [ -x "$program" ]; }; then
        echo "$program"
    else
        command -v "llvm-profdata-$llvm" ||
            fail "the training needs llvm-profdata of LLVM $llvm; run: rustup component add llvm-tools." \
                "Or pass --no-training, which builds a slower binary that needs more memory."
    fi
}

# Fails before the long build if the training could not run.
check_training() {
    if [ "$(id -u)" -ne 0 ] || ! unshare --net --pid --mount-proc --fork true; then
        fail "the training runs clusters in namespaces, so it needs root and, in a container, --privileged." \
            "Or pass --no-training, which builds a slower binary that needs more memory."
    fi
    deploy/install.sh --training
    deploy/programs.sh helm >/dev/null
    profdata=$(find_profdata)
}

build() { # TRIPLE RUSTC_FLAG...
    local flags
    read -ra flags <<<"${RUSTFLAGS:-}"
    flags+=("${@:2}")
    # Crates with C code, and all that depend on them, are compiled again whenever this date changes.
    CARGO_ENCODED_RUSTFLAGS=$(IFS=$'\x1f'; echo "${flags[*]}") SOURCE_DATE_EPOCH=0 \
        cargo zigbuild --release --locked -p skiff --target "$1.$glibc"
}

# Writes the profile. It is kept until the code or the training changes, because a new one recompiles every crate.
train() { # TRIPLE
    local inputs
    echo "building skiff $version with counters, for the training"
    # Zig cannot link the counters' runtime, and this binary runs only on this host.
    build "$1" "-Cprofile-generate=$training/counters" -Clinker=cc
    mkdir -p "$training"
    # If cargo had nothing to compile, both names are links to one file, which mv rejects.
    rm -f "$training/skiff"
    mv "$target_dir/$1/release/skiff" "$training/skiff"
    inputs=$(find "$training/skiff" deploy/{training,bench,demo} -type f -print0 | sort -z | xargs -0 cat | sha256sum)
    [ ! -e "$profile" ] || [ "$inputs" != "$(cat "$training/inputs" 2>/dev/null)" ] || return 0
    rm -rf "$training/counters" "$training/inputs"
    env -u LLVM_PROFILE_FILE SKIFF_BIN="$training/skiff" python3 -B -m deploy.training
    "$profdata" merge --output "$profile" "$training/counters"
    echo "$inputs" >"$training/inputs"
}

build_with_profile() { # TRIPLE
    local flags=("-Cprofile-use=$profile" "-Clink-arg=-Wl,-T,$package_dir/text.ld")
    # Moves the branches that were never taken out of their functions. That is untested on arm64.
    [ "$1" != "${triples[amd64]}" ] || flags+=(-Cllvm-args=-enable-split-machine-functions -Cllvm-args=-mfs-psi-cutoff=0)
    build "$1" "${flags[@]}"
    check_profile "$1"
}

# The profile has functions by name, and a name has a hash of cargo's settings for the crate and its dependencies.
# If they differ between the two builds, the compiler ignores the profile without a warning.
check_profile() { # TRIPLE
    local main
    main=$(grep --text --only-matching --max-count=1 '_RNvCs[[:alnum:]]*_5skiff4main' "$target_dir/$1/release/libskiff.rlib" | sed -n 1p) ||
        fail "cannot check the profile, because libskiff.rlib has no function skiff::main"
    [[ $("$profdata" show --function="$main" "$profile") == *"$main:"* ]] ||
        fail "the profile does not fit the build, because cargo's settings differ from those of the build with counters"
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
trained=$host_architecture
architectures=()
for word in "$@"; do
    case $word in
        --package) only_package=yes ;;
        --no-training) trained=none ;;
        amd64 | arm64) architectures+=("$word") ;;
        -*) fail "unknown flag $word; expected --package or --no-training" ;;
        *) fail "unknown architecture $word; expected amd64 or arm64" ;;
    esac
done
if [ "${#architectures[@]}" -eq 0 ]; then
    architectures=(amd64 arm64)
    [ "$only_package" = no ] || architectures=("$host_architecture")
fi
[ -n "${triples[${architectures[0]}]:-}" ] || fail "unknown architecture ${architectures[0]}; expected amd64 or arm64"
[[ " ${architectures[*]} " != *" $trained "* ]] || check_training
deploy/install.sh --dist
use_zigbuild
tools/console/build.sh
mkdir -p "$output"
for architecture in "${architectures[@]}"; do
    triple=${triples[$architecture]}
    binary=$target_dir/$triple/release/skiff
    if [ "$architecture" = "$trained" ]; then
        train "$triple"
        echo "building skiff $version for $architecture, with the profile"
        build_with_profile "$triple"
    else
        echo "building skiff $version for $architecture, without a profile"
        [ "$trained" = none ] || echo "the training runs only on this host's architecture; for a faster binary, build on an $architecture host"
        (use_rust_for "$triple"; build "$triple")
    fi
    printf '%s\n' "$(glibc_of "$binary")" "$glibc" | sort -CV || fail "$binary needs glibc $(glibc_of "$binary"), not $glibc"
    "$package_dir/deb.sh" "$binary" "$output"
    [ "$only_package" = no ] || continue
    tarball "$binary" "$architecture"
    "$package_dir/image.sh" "$binary" "$output"
done
cd "$output"
sha256sum "skiff_${version}_"* >SHA256SUMS
du -h "$PWD/skiff_${version}_"* "$PWD/SHA256SUMS"
