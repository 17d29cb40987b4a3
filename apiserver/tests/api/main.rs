//! The API server as its clients see it: over the real store in a temporary folder, through
//! the in-process `Api` and, in `grpc`, through TLS on a socket.
#![allow(clippy::unwrap_used)]

mod access;
mod admission_webhooks;
mod aggregated;
mod applies;
mod audit;
mod conformance;
mod connections;
mod conversion_webhooks;
mod custom;
mod custom_changes;
mod custom_rules;
mod damage;
mod deletes;
mod devices;
mod events;
mod evictions;
mod flow_control;
mod full_disk;
mod fuzz;
mod grpc;
mod grpc_clients;
mod headers;
mod large_writes;
mod media_types;
mod namespaces;
mod oidc;
mod openapi;
mod pipeline;
mod pod_security;
mod policies;
mod proxy;
mod quotas;
mod raw_http;
mod reads;
mod rest;
mod service_cidrs;
mod services;
mod support;
mod upstream;
mod versions;
mod watches;
mod web_sockets;
mod webhook_server;
mod writes;
