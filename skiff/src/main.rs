//! The program is a library: see "Build time" in ARCHITECTURE.md.

fn main() -> std::process::ExitCode {
    skiff::main()
}
