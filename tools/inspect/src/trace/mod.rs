//! `trace`: the way of a request, hop by hop, as objects and kernels have it now, and where and why it ends.
//!
//! ```text
//! target   what is asked for            (pure)
//! world    typed views of the snapshot
//! host, url, service                    the ways there are
//! routing, gateway, backends            a URL's hops in and behind the ingress
//! endpoints, ingress, packet, container what decides at a stage (pure)
//! published                             from this machine into a local cluster
//! path                                  the pod network between two nodes
//! live, follow                          a real packet; again when something changes
//! story -> text, svg, JSON              (pure)
//! ```

mod backends;
mod container;
mod endpoints;
mod follow;
mod gateway;
mod host;
mod ingress;
mod live;
mod packet;
mod path;
mod published;
mod routing;
mod service;
mod story;
pub mod svg;
mod target;
pub mod text;
mod url;
mod world;

use std::sync::Arc;

use skiff_client::Api;
use skiff_proto::resource::SERVICES;

pub use story::Story;

use crate::local::LocalCluster;
pub use crate::snapshot::Changes;
use crate::{checks, finding};
use target::{From, To};
use world::World;

/// What to trace.
pub struct Request {
    way: (Option<From>, To),
    /// For the objects that are named without one.
    namespace: String,
    /// Whether to send a real packet too.
    live: bool,
    local: Option<Arc<LocalCluster>>,
}

impl Request {
    /// `words` is `[SOURCE] DESTINATION`, as on the command line.
    pub fn parse(
        words: &[String],
        from: Option<&str>,
        namespace: &str,
        live: bool,
    ) -> anyhow::Result<Self> {
        let way = target::parse(words, from)?;
        anyhow::ensure!(
            !live || !matches!(way.0, Some(From::Address(_))),
            "--live cannot send from an arbitrary address: set --from to pod/NAME, node/NAME or outside"
        );
        Ok(Self { way, namespace: namespace.to_owned(), live, local: None })
    }

    /// In a local cluster, a request from outside comes from this machine.
    pub fn in_cluster(self, local: Option<Arc<LocalCluster>>) -> Self {
        Self { local, ..self }
    }

    /// Watches the objects that the path depends on.
    pub fn changes(&self, api: &Arc<dyn Api>) -> Changes {
        let namespaces = target::namespaces(&self.way, &self.namespace);
        Changes::watch(api, follow::lists(&namespaces, &self.way.1))
    }

    async fn path(&self, world: &World) -> anyhow::Result<Story> {
        let (from, to) = (self.way.0.clone(), &self.way.1);
        let local = self.local.as_deref().filter(|_| matches!(from, None | Some(From::Outside)));
        if let Some(local) = local
            && let Some(story) = published::trace(world, local, to, self.live).await?
        {
            return Ok(story);
        }
        let is_external = from.is_some() || matches!(to, To::Url(_));
        let mut story = match to {
            To::Url(url) => match from {
                // It may know the name otherwise than we do.
                Some(From::Pod(_)) => host::to_url(world, url, from).await?,
                from => url::trace(world, url, from.unwrap_or(From::Outside), None).await?,
            },
            To::Host(host) => host::trace(world, host, from).await?,
            To::Name(name) => return host::look_up(world, name, from).await,
            To::Service { name, port } => {
                service::to_service(world, name, port, None, from).await?
            }
            To::Pod { name, port } => service::to_pod(world, name, *port, None, from).await?,
        };
        if let To::Url(url) = to {
            url::continue_at_ingress(world, url, &mut story).await;
        }
        if let Some(local) = local.filter(|_| is_external && story.reached) {
            published::note_missing_route(local, &mut story);
        }
        if let Some(local) = &self.local {
            published::continue_at_host(local, &mut story);
        }
        Ok(story)
    }

    pub async fn trace(&self, api: &Arc<dyn Api>) -> anyhow::Result<Story> {
        let world = World::look(api, &self.namespace, self.local.clone()).await?;
        let mut story = self.path(&world).await?;
        if matches!(self.way.1, To::Name(_)) {
            return Ok(story);
        }
        if self.live {
            live::send(&world, &mut story).await;
        }
        story.qualify();
        if let (Some((key, port)), Some(fatal)) = (story.service.take(), story.mark_unreached())
            && matches!(fatal.stage, "endpoints" | "container")
        {
            let explain = world.snapshot.resolve(|facts| {
                let service = facts.find(&SERVICES, &key.namespace, &key.name)?;
                Some(checks::adapt(facts, checks::unresponsive(facts, service, &port.into())?))
            });
            let text = explain.await.as_ref().map(finding::render).unwrap_or_default();
            fatal.details.extend(text.lines().map(str::to_owned));
        }
        Ok(story)
    }
}
