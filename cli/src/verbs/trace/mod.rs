//! `trace`: the way of a request, hop by hop, as objects and kernels have it now, and where and why it ends.
//!
//! ```text
//! target   what is asked for            (pure)
//! world    objects, and what nodes say
//! host, url, service                    the ways there are
//! endpoints, ingress, packet, container what decides at a stage (pure)
//! live, follow                          a real packet; again when something changes
//! story -> text, svg, JSON              (pure)
//! ```

mod container;
mod endpoints;
mod follow;
mod host;
mod ingress;
mod live;
mod packet;
mod service;
mod story;
mod svg;
mod target;
mod text;
mod traffic;
mod url;
mod world;

use clap::{Args, ValueEnum};

use crate::connect::Session;
use crate::out::{errln, flush, out, outln};
pub use traffic::traffic;

use follow::Changes;
use story::Story;
use target::{From, To};
use world::World;

#[derive(Debug, Args)]
pub struct Trace {
    /// Destination: svc/NAME[:PORT], pod/NAME:PORT, a URL, HOST[:PORT], or `dns NAME`. The source
    /// may precede it instead of being given with --from
    #[arg(required = true, num_args = 1.., value_name = "TO")]
    way: Vec<String>,
    /// Source of the request: pod/NAME, node/NAME, `outside`, or an IP address [default: outside
    /// for URLs, otherwise a node]
    #[arg(long, value_name = "SOURCE")]
    from: Option<String>,
    /// Also send a real packet and report how the kernel handled it
    #[arg(long)]
    live: bool,
    /// Keep running and print the trace again whenever the path changes
    #[arg(short, long)]
    follow: bool,
    /// Output format
    #[arg(short, long, value_enum, default_value_t, value_name = "FORMAT")]
    output: Form,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, ValueEnum)]
enum Form {
    #[default]
    Text,
    Json,
    /// A diagram
    Svg,
}

impl Trace {
    /// 1: the request does not arrive.
    pub async fn run(&self, session: &Session) -> anyhow::Result<i32> {
        let way = target::parse(&self.way, self.from.as_deref())?;
        anyhow::ensure!(
            !self.live || !matches!(way.0, Some(From::Address(_))),
            "--live cannot send from an arbitrary address: set --from to pod/NAME, node/NAME or outside"
        );
        if !self.follow {
            let story = self.look(session, &way).await?;
            self.print(&story)?;
            return Ok(i32::from(!story.reached));
        }
        anyhow::ensure!(self.output != Form::Svg, "--follow cannot be combined with --output svg");
        let namespaces = target::namespaces(&way, &session.namespace);
        let is_https = matches!(&way.1, To::Url(url) if url.is_https);
        let changes = Changes::watch(&session.api, &namespaces, is_https);
        let mut known = None;
        loop {
            match self.look(session, &way).await {
                Ok(story) => {
                    let gist = Some(story.gist());
                    if gist != known {
                        if known.is_some() && self.output == Form::Text {
                            outln!();
                        }
                        self.print(&story)?;
                        flush();
                        known = gist;
                    }
                }
                // What is asked for may be gone, and come again.
                Err(why) => {
                    let gist = Some(why.to_string());
                    if gist != known {
                        errln!("{why:#}");
                        known = gist;
                    }
                }
            }
            changes.next().await;
        }
    }

    async fn look(&self, session: &Session, way: &(Option<From>, To)) -> anyhow::Result<Story> {
        let (from, to) = (way.0.clone(), &way.1);
        let world = World::look(session).await?;
        let mut story = match to {
            To::Url(url) => match from {
                // It may know the name otherwise than we do.
                Some(From::Pod(_)) => host::to_url(&world, url, from).await?,
                from => url::trace(&world, url, from.unwrap_or(From::Outside), None).await?,
            },
            To::Host(host) => host::trace(&world, host, from).await?,
            To::Name(name) => return host::look_up(&world, name, from).await,
            To::Service { name, port } => {
                service::to_service(&world, name, port, None, from).await?
            }
            To::Pod { name, port } => service::to_pod(&world, name, *port, None, from).await?,
        };
        if self.live {
            live::send(&world, &mut story).await;
        }
        story.qualify();
        Ok(story)
    }

    fn print(&self, story: &Story) -> anyhow::Result<()> {
        match self.output {
            Form::Json => outln!("{}", serde_json::to_string_pretty(story)?),
            Form::Svg => out!("{}", svg::render(story)),
            Form::Text => out!("{}", text::render(story, crate::terminal::has_colours())),
        }
        Ok(())
    }
}
