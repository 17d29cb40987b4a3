//! `skiffctl`: the client commands of skiff as a program for Linux, macOS and Windows.

fn main() -> std::process::ExitCode {
    skiff_cli::standalone::main()
}
