//! What depends on the kind of host. Most tests boot a Debian 13 machine of their own, which
//! `tests/machine/README.md` describes.

mod package;
mod requirements;
mod restricted;
mod rootless;

#[path = "../../../../lib/kit/tests/support/rerun.rs"]
mod rerun;
