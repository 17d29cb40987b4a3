#!/usr/bin/env bash
# Prints the path of a release's binary: build.sh COMMIT
# The first call builds it from the Git history into ~/.cache/skiff, without optimization.
set -euo pipefail

[ $# -eq 1 ] || { echo "usage: build.sh COMMIT" >&2; exit 2; }
cd "$(dirname "$0")/../.."
commit=$1 cache=${XDG_CACHE_HOME:-$HOME/.cache}/skiff
binary=$cache/skiff-$commit
mkdir -p "$cache"
# Several tests may ask at the same time.
exec 9>"$binary.lock"
flock 9

if [ ! -e "$binary" ]; then
    git cat-file -e "$commit^{commit}" 2>/dev/null ||
        { echo "build.sh: this clone lacks commit $commit; run: git fetch --unshallow" >&2; exit 1; }
    echo "building: release $commit" >&2
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    git archive "$commit" | tar -x -C "$work"
    RUSTC_WORKSPACE_WRAPPER='' CARGO_TARGET_DIR=$work/target cargo build --locked --manifest-path "$work/Cargo.toml" -p skiff \
        --config profile.dev.debug=false --config profile.dev.opt-level=0 --config 'profile.dev.package."*".opt-level=0' >&2
    strip -o "$binary.partial" "$work/target/debug/skiff"
    mv "$binary.partial" "$binary"
fi
echo "$binary"
