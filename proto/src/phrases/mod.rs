//! The parts of other programs' messages that skiff has to recognize, with one module for each program.
//!
//! Kubernetes reports these facts only as text. skiff's own components write the same text, so a client cannot tell
//! which of them it reads. Released clients match it too: do not change a phrase.

pub mod apiserver;
pub mod kubelet;
pub mod released;
pub mod scheduler;
pub mod tonic;
