//! Whether to use colors on the terminal.

use std::io::{IsTerminal, stdout};

/// See no-color.org.
pub fn has_colours() -> bool {
    let is_dumb = std::env::var_os("TERM").is_some_and(|kind| kind == "dumb");
    stdout().is_terminal()
        && !is_dumb
        && std::env::var_os("NO_COLOR").is_none()
        && crate::platform::enable_colors()
}

/// For output that kubectl never colours: under its name, skiff does not either.
pub fn has_own_colours() -> bool {
    crate::program() != "kubectl" && has_colours()
}
