//! Starts the components of each kind of process. Begin with `components`.

mod access;
pub mod address;
pub mod agent;
mod api_switch;
mod apiserver;
mod components;
mod data_plane;
mod disposable;
pub mod envtest;
mod guard;
mod health;
mod leaders;
mod membership;
mod node;
mod process;
mod readiness;
mod retired;
pub mod server;
mod signals;
pub mod simulate;
pub mod standalone;
mod storage;
pub mod store;
mod trace;
mod virtual_ip;
mod witness;
