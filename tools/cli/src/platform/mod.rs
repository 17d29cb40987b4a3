//! Everything that the client does differently on Unix (Linux and macOS) and on Windows.
//! Both implementations export the same items.

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;
#[cfg(any(windows, test))]
mod windows_rules;

#[cfg(unix)]
pub use unix::*;
#[cfg(windows)]
pub use windows::*;
