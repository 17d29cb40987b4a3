//! Compiles the programs that the crate embeds: the shim, and the freestanding ones in `pause/`, which are
//! the pause program of a sandbox and the programs of the built-in image.

use std::path::PathBuf;
use std::process::Command;

const SMALL: &str = "panic=abort opt-level=s strip=symbols codegen-units=1";
const FREESTANDING: &str = "relocation-model=static force-unwind-tables=no link-arg=-nostdlib \
    link-arg=-nostartfiles link-arg=-static link-arg=-no-pie link-arg=-Wl,--build-id=none \
    link-arg=-Wl,-z,noexecstack";

fn main() {
    println!("cargo::rerun-if-changed=pause");
    for program in ["pause", "hello", "probe"] {
        compile(program, &format!("pause/{program}.rs"), FREESTANDING);
    }
    println!("cargo::rerun-if-changed=../lib/shim/src");
    compile("shim", "../lib/shim/src/lib.rs", "lto");
    println!("cargo::rerun-if-changed=src/cri/api.proto");
    tonic_prost_build::configure()
        .message_attribute(".", "#[derive(serde::Serialize)]")
        .emit_rerun_if_changed(false)
        .compile_protos(&["src/cri/api.proto"], &["src/cri"])
        .expect("generate the CRI messages");
}

fn compile(program: &str, source: &str, options: &str) {
    let out = PathBuf::from(std::env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    let target = std::env::var("TARGET").expect("cargo sets TARGET");
    let mut rustc = Command::new(std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()));
    rustc.args([
        "--edition=2024",
        "--crate-type=bin",
        "--crate-name",
        program,
        "--target",
        &target,
    ]);
    for option in SMALL.split(' ').chain(options.split(' ')) {
        rustc.args(["-C", option]);
    }
    if let Some(linker) = std::env::var_os("RUSTC_LINKER") {
        rustc.arg("-C").arg(format!("linker={}", linker.to_string_lossy()));
    }
    rustc.arg("-o").arg(out.join(program)).arg(source);
    let status = rustc.status().unwrap_or_else(|why| panic!("run {rustc:?}: {why}"));
    assert!(status.success(), "compile {source}: {status} of {rustc:?}");
}
