//! The controllers against an API server in memory.

mod controllers;
mod job_histories;
mod outage;
mod scale;
mod sets;
mod support;
