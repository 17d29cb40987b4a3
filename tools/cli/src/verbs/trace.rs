//! `trace`: prints the path of a request, once or whenever it changes.

use clap::{Args, ValueEnum};
use skiff_inspect::trace::{Request, Story, svg, text};

use crate::Global;
use crate::connect::Session;
use crate::out::{errln, flush, out, outln};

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
    pub async fn run(&self, session: &Session, global: &Global) -> anyhow::Result<i32> {
        let request =
            Request::parse(&self.way, self.from.as_deref(), &session.namespace, self.live)?
                .in_cluster(global.local.clone());
        if !self.follow {
            let story = request.trace(&session.api).await?;
            self.print(&story)?;
            return Ok(i32::from(!story.reached));
        }
        anyhow::ensure!(self.output != Form::Svg, "--follow cannot be combined with --output svg");
        let changes = request.changes(&session.api);
        let mut known = None;
        loop {
            match request.trace(&session.api).await {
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

    fn print(&self, story: &Story) -> anyhow::Result<()> {
        match self.output {
            Form::Json => outln!("{}", serde_json::to_string_pretty(story)?),
            Form::Svg => out!("{}", svg::render(story)),
            Form::Text => out!("{}", text::render(story, crate::terminal::has_colours())),
        }
        Ok(())
    }
}
