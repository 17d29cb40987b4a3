//! Asks the user of a terminal whether to continue after a warning.

use std::io::{self, IsTerminal};

use skiff_backup::volumes::Risk;
use skiff_cli::out::tell;

/// A script gets only the warning, unless data could be lost.
pub fn confirm(risk: Risk) -> bool {
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return risk == Risk::Warning;
    }
    tell(format_args!("\r\x1b[KContinue? [y/N] "));
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).is_ok()
        && matches!(&*answer.trim().to_lowercase(), "y" | "yes")
}

/// Like [`confirm`], for a warning that no script stops at.
pub fn confirm_warning() -> bool {
    confirm(Risk::Warning)
}
