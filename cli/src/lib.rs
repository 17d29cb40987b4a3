//! The kubectl-like client: verbs, flags and output that kubectl users know, over gRPC.
//!
//! What is printed is made by pure functions (`columns`, `describe`, `manifest`);
//! `verbs` reads flags, calls the API and prints.

#![allow(clippy::result_large_err)]

mod colour;
pub mod columns;
pub mod connect;
pub mod describe;
mod editor;
pub mod explain;
mod flags;
use skiff_proto::go_duration as duration;
mod global;
use skiff_kinds::gojson;
pub mod gotemplate;
pub mod goyaml;
pub mod kubeconfig;
mod kustomize;
pub mod machines;
pub mod manifest;
pub mod out;
pub mod output;
mod plugin;
pub mod resources;
mod rules;
mod spaced_values;
pub mod table;
pub mod tabs;
mod terminal;
mod verbs;

#[cfg(test)]
mod fuzz;

use clap::{Parser, Subcommand};

pub use global::{Global, program};
pub use plugin::parse;
pub use verbs::run;

/// What `skiff VERB` can do with a cluster. The flags of a verb are put together only when it is
/// called: those of all verbs take longer than a request. So what stands above a struct of flags is
/// no doc comment, which would be told as the help of its verb.
#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum Verb {
    /// Show objects
    Get(verbs::get::Get),
    /// Show one object in detail, with its events
    Describe(verbs::describe::Describe),
    /// Create or change objects to match manifests
    Apply(verbs::apply::Apply),
    /// Show what apply would change
    Diff(verbs::diff::Diff),
    /// Change objects in your editor
    Edit(Box<verbs::edit::Edit>),
    /// Replace objects by those of manifests
    Replace(verbs::replace::Replace),
    /// Start a pod of one image
    Run(Box<verbs::run::Run>),
    /// Make a service for a deployment, a pod or another service
    Expose(Box<verbs::expose::Expose>),
    /// Print the objects that a kustomization makes
    Kustomize(verbs::kustomize::Kustomize),
    /// Show and change the kubeconfig
    #[command(subcommand)]
    Config(verbs::config::Config),
    /// Create objects from manifests
    Create(verbs::create::Create),
    /// What you may do, and who you are
    #[command(subcommand)]
    Auth(verbs::auth::Auth),
    /// Approve or deny certificates that somebody asks for
    #[command(subcommand)]
    Certificate(verbs::certificate::Certificate),
    /// Look around with a container of another image: in a pod, in a copy of it, or on a node
    Debug(Box<verbs::debug::Debug>),
    /// Delete objects
    Delete(verbs::delete::Delete),
    /// Print a container's log
    Logs(verbs::logs::Logs),
    /// Run a command in a container
    Exec(verbs::exec::Exec),
    /// Connect to what a container runs
    Attach(verbs::attach::Attach),
    /// Lead local ports to those of a pod
    #[command(name = "port-forward")]
    PortForward(verbs::port_forward::PortForward),
    /// Serve the API on a local port, without the need to prove who asks: `kubectl proxy`
    // `proxy` is the part that writes the rules of services.
    #[command(name = "api-proxy")]
    Proxy(verbs::proxy::Proxy),
    /// Copy files to and from containers
    Cp(verbs::cp::Cp),
    /// Set the number of replicas
    Scale(verbs::scale::Scale),
    /// Let the load set the number of replicas
    Autoscale(verbs::autoscale::Autoscale),
    /// What pods and nodes use now
    #[command(subcommand)]
    Top(verbs::top::Top),
    /// Follow and steer the rollout of a deployment
    #[command(subcommand)]
    Rollout(verbs::rollout::Rollout),
    /// Set an image: set image deployment/web web=web:2
    #[command(subcommand)]
    Set(verbs::set::Set),
    /// Change fields with a patch
    Patch(verbs::patch::PatchArgs),
    /// Set or remove labels
    Label(verbs::label::Label),
    /// Set or remove annotations
    Annotate(verbs::label::Annotate),
    /// Wait for a condition
    Wait(verbs::wait::Wait),
    /// Let no more pods onto a node
    Cordon(verbs::nodes::Cordon),
    /// Let pods onto a node again
    Uncordon(verbs::nodes::Cordon),
    /// Empty a node, for example before it is repaired
    Drain(verbs::nodes::drain::Drain),
    /// Set or remove taints of nodes
    Taint(verbs::nodes::taint::Taint),
    /// Follow a request: svc/web:80, https://shop.example/cart, dns web
    Trace(verbs::trace::Trace),
    /// What the fields of a kind mean: explain pods.spec.containers
    Explain(verbs::explain::Explain),
    /// What happened
    Events(verbs::events::Events),
    /// Where the cluster's own services are
    #[command(name = "cluster-info")]
    ClusterInfo(verbs::cluster_info::ClusterInfo),
    /// A script that lets the shell complete verbs, flags and names
    Completion(verbs::completion::Completion),
    #[command(name = "__complete", hide = true)]
    Complete(verbs::completion::Complete),
    /// List the flags of every verb
    Options(verbs::options::Options),
    /// Verbs that other programs add
    #[command(subcommand)]
    Plugin(plugin::Plugin),
    /// List the kinds served
    #[command(name = "api-resources")]
    ApiResources(verbs::discover::ApiResources),
    /// List the versions of the API served
    #[command(name = "api-versions")]
    ApiVersions(verbs::discover::ApiVersions),
    /// Versions of client and server
    Version(verbs::discover::Version),
}

/// The client under kubectl's own name: its verbs alone.
#[derive(Debug, Parser)]
#[command(
    name = "kubectl",
    about = "kubectl controls the Kubernetes cluster manager",
    max_term_width = 100
)]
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
    /// Serve the API on a local port, without the need to prove who asks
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

/// How a failure is told on the terminal: `error: ...`, unless its words say so already.
pub fn error_line(error: &anyhow::Error) -> String {
    verbs::apply::prefixed(error)
}
