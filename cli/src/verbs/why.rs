//! `why`: prints the causes of an object's problem, and the fix.

use std::time::SystemTime;

use clap::{Args, ValueEnum};
use skiff_inspect::why::{self, Facts, LogTails};

use super::tree;
use crate::connect::{Session, explain, warn};
use crate::out::{out, outln};

#[derive(Debug, Args)]
pub struct Why {
    /// Object to explain: TYPE/NAME or TYPE NAME
    #[arg(required = true, num_args = 1..=2, value_name = "OBJECT")]
    object: Vec<String>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t, value_name = "FORMAT")]
    output: Format,
}

#[derive(Debug, Clone, Copy, Default, ValueEnum)]
enum Format {
    #[default]
    Text,
    Json,
}

impl Why {
    /// Returns 1 if the object is not healthy.
    pub async fn run(self, session: &Session) -> anyhow::Result<i32> {
        let wanted = session.catalog.asked(&self.object)?;
        let target = match wanted.as_slice() {
            [one] if one.names.len() == 1 => session.target(&one.info, &one.names[0]),
            _ => anyhow::bail!("specify one object, such as pod/web-0"),
        };
        let object = tree(&*session.api.get(&target).await.map_err(explain)?)?;
        let sources = why::sources(&object, session.catalog.infos());
        let (objects, forbidden) = why::gather(&*session.api, &sources).await?;
        for status in forbidden {
            warn(&format!("the explanation may be incomplete: {status}"));
        }
        let mut finding =
            why::explain(Facts { objects: &objects, now: SystemTime::now() }, &object);
        if let Some(finding) = &mut finding {
            LogTails::default().add_to(&*session.api, finding).await;
        }
        let (kind, name) = (&wanted[0].info.kind, &target.name);
        match (self.output, &finding) {
            (Format::Json, _) => outln!("{}", serde_json::to_string_pretty(&finding)?),
            (_, Some(finding)) => out!("{}", why::render(finding)),
            (_, None) if object["apiVersion"] == "v1" && kind == "Service" => outln!(
                "Service {name} has no problem. To check its ports, rules and policies, run `{} trace svc/{}/{name}`.",
                crate::program(),
                target.namespace
            ),
            (_, None) if kind == "Ingress" && why::has_checks(&object) => {
                out!("{}", why::render_ingress(&objects, &object))
            }
            (_, None) if why::has_checks(&object) => outln!("{kind} {name} has no problem."),
            (_, None) => outln!(
                "{kind} {name} is not being deleted, which is all that is checked for this kind."
            ),
        }
        Ok(i32::from(finding.is_some()))
    }
}
