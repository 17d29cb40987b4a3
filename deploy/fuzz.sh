#!/usr/bin/env bash
# Runs fuzz targets under libFuzzer, on stable Rust. See docs/fuzzing.md.
#
#   deploy/fuzz.sh                    lists the targets
#   deploy/fuzz.sh TARGET [SECONDS]   runs one target, for 600 seconds by default
#   deploy/fuzz.sh all [SECONDS]      runs each target for that long
set -euo pipefail

# Cargo also runs this script, as its rustc wrapper. Unlike RUSTFLAGS, a wrapper can optimize and
# instrument only the test programs, which contain the parsers. Their dependencies compile quickly.
if [[ -n ${SKIFF_FUZZ_WRAPPER:-} ]]; then
    flags=()
    case " $* " in
    *" --test "*" --extern skiff_fuzz="*)
        flags=(-Copt-level=1 -Coverflow-checks=on -Cpasses=sancov-module)
        flags+=(-Cllvm-args=-sanitizer-coverage-{level=3,inline-8bit-counters,pc-table,trace-compares})
        ;;
    # Cargo learns from `--print=cfg` that bolero depends on libFuzzer.
    *" --print=cfg "* | *" --crate-name bolero"*) flags=(--cfg fuzzing --cfg fuzzing_libfuzzer) ;;
    esac
    exec "$@" "${flags[@]}"
fi

cd "$(dirname "$0")/.."
root=$PWD
out=target/fuzz

# Prints "TARGET FILE" for each `fn fuzz_TARGET`.
targets() {
    grep -r --include='*.rs' '^ *fn fuzz_' -- */src {lib,tools}/*/src | sed -E 's/(.*): *fn fuzz_(\w+).*/\2 \1/' | sort
}

# Builds the unit tests of every crate that has a target. Selecting the same crates for each target
# keeps cargo's features, and so the build, the same. Prints cargo's JSON messages.
build() {
    local packages
    mapfile -t packages < <(targets | sed -E 's|.*[ /](\w+)/src/.*|--package=skiff-\1|; s/skiff-skiff/skiff/' | sort -u)
    SKIFF_FUZZ_WRAPPER=1 RUSTC_WRAPPER=$root/deploy/fuzz.sh cargo test --locked --lib --no-run \
        --config profile.dev.package.bolero-libfuzzer.opt-level=1 \
        --target-dir "$out/build" --message-format=json-render-diagnostics "${packages[@]}"
}

run() {
    local target=$1 crate=${2%%/src/*} dir=$out/$1 program
    program=$(sed -nE "\|\"src_path\":\"[^\"]*/$crate/src/lib.rs\"|s/.*\"executable\":\"([^\"]+)\".*/\1/p" <<<"$artifacts")
    mkdir -p "$dir/corpus" "$dir/crashes"
    local options=(
        "$dir/corpus" "-artifact_prefix=$dir/crashes/" "-max_total_time=$seconds"
        -max_len=16384 -timeout=10 -rss_limit_mb=1024 -print_final_stats=1
    )
    local test
    test=$("$program" --list | sed -n "s/\(.*::fuzz_$target\): test/\1/p")
    echo "$target: fuzzing for $seconds s, with the log in $dir/log"
    if SKIFF_FUZZ_CORPUS=$dir/corpus BOLERO_LIBFUZZER_ARGS=${options[*]} \
        "$program" --exact "$test" --nocapture >"$dir/log" 2>&1 && grep -w DONE "$dir/log"; then
        return
    fi
    grep -v '^#[0-9]' "$dir/log" | tail -n 60 | cut -c -500
    echo "$target: FAILED"
    sed -n "s|.*Test unit written to \(.*\)|To replay: SKIFF_FUZZ_INPUT=$root/\1 ./dev test --unit fuzz_$target|p" "$dir/log"
    return 1
}

if (($# == 0)); then
    targets | while read -r target file; do printf '%-20s %s\n' "$target" "$file"; done
    exit
fi
seconds=${2:-600}
mapfile -t selected < <(targets | awk -v name="$1" 'name == "all" || name == $1')
if ((${#selected[@]} == 0 || $# > 2)) || [[ ! $seconds =~ ^[1-9][0-9]*$ ]]; then
    echo "usage: ./dev fuzz [TARGET|all [SECONDS]]. Without arguments, it lists the targets." >&2
    exit 2
fi
artifacts=$(build)
status=0
for entry in "${selected[@]}"; do
    run "${entry%% *}" "${entry#* }" || status=1
done
exit "$status"
