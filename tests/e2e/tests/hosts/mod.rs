//! What depends on the kind of host. Most tests boot a Debian 13 machine of their own, which
//! `tests/machine/README.md` describes.

mod local_cluster;
mod package;
mod requirements;
mod restricted;
