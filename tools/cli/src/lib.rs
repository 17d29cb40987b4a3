//! The kubectl-like client: verbs, flags and output that kubectl users know, over gRPC.
//!
//! What is printed is made by pure functions (`columns`, `manifest`, and those of `skiff-inspect`);
//! `verbs` reads flags, calls the API and prints.

mod browser;
mod colour;
pub mod columns;
mod command_line;
pub mod connect;
mod editor;
pub mod explain;
mod flags;
use skiff_proto::go_duration as duration;
mod global;
pub mod global_flags;
use skiff_kinds::gojson;
pub mod gotemplate;
pub mod help;
pub mod kubeconfig;
mod kustomize;
pub mod machines;
pub mod manifest;
pub mod out;
pub mod output;
mod platform;
mod plugin;
pub mod printed;
pub mod resources;
mod spaced_values;
pub mod standalone;
pub mod table;
mod terminal;
mod verbs;

#[cfg(test)]
mod fuzz;

use clap::{Parser, Subcommand};
pub use skiff_inspect::goyaml;
use skiff_inspect::{describe, rules, tabs};

pub use command_line::CommandLine;
pub use global::{Global, program};
pub use plugin::{parse, try_parse};
pub use verbs::run;

/// What `skiff VERB` can do with a cluster. The flags of a verb are put together only when it is
/// called: those of all verbs take longer than a request. So what stands above a struct of flags is
/// no doc comment, which would be told as the help of its verb.
#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum Verb {
    /// List objects, or print them as YAML or JSON
    Get(verbs::get::Get),
    /// Show objects in detail, with their events
    Describe(verbs::describe::Describe),
    /// Create or update objects from manifests
    Apply(verbs::apply::Apply),
    /// Show what `apply` would change
    Diff(verbs::diff::Diff),
    /// Edit objects in a text editor
    Edit(Box<verbs::edit::Edit>),
    /// Replace objects with the contents of manifests
    Replace(verbs::replace::Replace),
    /// Start a pod from an image
    Run(Box<verbs::run::Run>),
    /// Create a Service for a workload, a pod or another Service
    Expose(Box<verbs::expose::Expose>),
    /// Build a kustomization and print its objects
    Kustomize(verbs::kustomize::Kustomize),
    /// View and edit kubeconfig files
    #[command(subcommand)]
    Config(verbs::config::Config),
    /// Create objects from manifests or from flags
    Create(verbs::create::Create),
    /// Check your identity and permissions, and reconcile RBAC objects
    #[command(subcommand)]
    Auth(verbs::auth::Auth),
    /// Approve or deny CertificateSigningRequests
    #[command(subcommand)]
    Certificate(verbs::certificate::Certificate),
    /// Start a debug container in a pod, in a copy of a pod, or on a node
    Debug(Box<verbs::debug::Debug>),
    /// Delete objects by name, label or manifest
    Delete(verbs::delete::Delete),
    /// Print container logs
    Logs(verbs::logs::Logs),
    /// Run a command in a container
    Exec(verbs::exec::Exec),
    /// Connect to the main process of a running container
    Attach(verbs::attach::Attach),
    /// Forward local ports to a pod
    #[command(name = "port-forward")]
    PortForward(verbs::port_forward::PortForward),
    /// Run an authenticating proxy to the API server on localhost
    // `proxy` is the part that writes the rules of services.
    #[command(name = "api-proxy")]
    Proxy(verbs::proxy::Proxy),
    /// Copy files between this machine and a container
    Cp(verbs::cp::Cp),
    /// Set the number of replicas of a workload
    Scale(verbs::scale::Scale),
    /// Create a HorizontalPodAutoscaler for a workload
    Autoscale(verbs::autoscale::Autoscale),
    /// Show the CPU and memory usage of pods or nodes
    #[command(subcommand)]
    Top(verbs::top::Top),
    /// Watch, pause, restart or undo the rollout of a workload
    #[command(subcommand)]
    Rollout(verbs::rollout::Rollout),
    /// Change images, environment variables and other common fields
    #[command(subcommand)]
    Set(verbs::set::Set),
    /// Change fields of an object with a patch
    Patch(verbs::patch::PatchArgs),
    /// Add, change or remove labels
    Label(verbs::label::Label),
    /// Add, change or remove annotations
    Annotate(verbs::label::Annotate),
    /// Wait until objects meet a condition
    Wait(verbs::wait::Wait),
    /// Stop scheduling new pods on a node
    Cordon(verbs::nodes::Cordon),
    /// Allow new pods on a node again
    Uncordon(verbs::nodes::Cordon),
    /// Cordon a node and evict its pods
    Drain(verbs::nodes::drain::Drain),
    /// Add, change or remove node taints
    Taint(verbs::nodes::taint::Taint),
    /// Copy the objects of another cluster, such as k3s, into this one
    Migrate(verbs::migrate::Migrate),
    /// Show the path of a request to a Service, pod, URL or DNS name
    Trace(verbs::trace::Trace),
    /// Explain why an object is not healthy, and how to fix it
    Why(verbs::why::Why),
    /// Show who changed which objects, and how pods ended
    History(verbs::history::History),
    /// Open the cluster's web console in a browser
    Console(verbs::console::Console),
    /// Describe the fields of a resource type
    Explain(verbs::explain::Explain),
    /// List recent events
    Events(verbs::events::Events),
    /// Show the addresses of the API server and of cluster services
    #[command(name = "cluster-info")]
    ClusterInfo(verbs::cluster_info::ClusterInfo),
    /// Print a shell completion script
    Completion(verbs::completion::Completion),
    #[command(name = "__complete", hide = true)]
    Complete(verbs::completion::Complete),
    /// List the flags that all client commands accept
    Options(verbs::options::Options),
    /// Manage kubectl plugins
    #[command(subcommand)]
    Plugin(plugin::Plugin),
    /// List the resource types that the server supports
    #[command(name = "api-resources")]
    ApiResources(verbs::discover::ApiResources),
    /// List the API groups and versions that the server supports
    #[command(name = "api-versions")]
    ApiVersions(verbs::discover::ApiVersions),
    /// Write the .proto files of the gRPC API
    #[command(name = "api-proto")]
    ApiProto(verbs::api_proto::ApiProto),
    /// Print the client and server versions
    Version(verbs::discover::Version),
}

/// The client under kubectl's own name: its verbs alone.
#[derive(Debug, Parser)]
#[command(name = "kubectl", about = "The kubectl-compatible client of skiff", max_term_width = 100)]
pub struct Kubectl {
    #[command(flatten)]
    pub global: Global,
    #[command(subcommand)]
    pub verb: KubectlVerb,
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum KubectlVerb {
    #[command(flatten)]
    Same(Box<Verb>),
    /// Run an authenticating proxy to the API server on localhost
    Proxy(Box<verbs::proxy::Proxy>),
}

impl From<KubectlVerb> for Verb {
    /// `skiff proxy` is another thing, and so this verb has another name there.
    fn from(verb: KubectlVerb) -> Self {
        match verb {
            KubectlVerb::Same(verb) => *verb,
            KubectlVerb::Proxy(verb) => Self::Proxy(*verb),
        }
    }
}

/// How a failure is told on the terminal: `error: ...`, unless its type needs no prefix.
pub fn error_line(error: &anyhow::Error) -> String {
    tabs::escape(&verbs::apply::prefixed(error))
}
