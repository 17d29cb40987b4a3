//! `why`: prints the causes of an object's problem, or the root causes in a namespace.

mod bundle;

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use serde_json::{Value, json};
use skiff_client::Target;
use skiff_inspect::fields::Reference;
use skiff_inspect::why::{self, Cause, Diagnosis, Survey, Verdict};
use skiff_proto::resource::NAMESPACES;

use super::tree;
use crate::Global;
use crate::connect::{Session, explain};
use crate::out::{out, outln};

/// 1 is for a finding or an error, and 2 for wrong usage.
const EXIT_UNCHECKED: i32 = 3;

#[derive(Debug, Args)]
pub struct Why {
    /// Object to explain: TYPE/NAME or TYPE NAME. Without it, list the root causes in the namespace
    #[arg(num_args = 1..=2, value_name = "OBJECT")]
    object: Vec<String>,
    /// List the root causes in the whole cluster
    #[arg(short = 'A', long, conflicts_with = "object")]
    all_namespaces: bool,
    /// Also write a new .tar.gz file for a bug report, with secrets removed
    #[arg(long, value_name = "FILE")]
    bundle: Option<PathBuf>,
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

enum Report<'a> {
    Object(&'a Value, Box<Diagnosis>),
    Namespace(&'a str, Survey),
}

impl Report<'_> {
    fn text(&self) -> String {
        match self {
            Self::Object(object, diagnosis) => diagnosis.render(&Reference::to(object)),
            Self::Namespace(namespace, survey) => survey.render(namespace),
        }
    }

    /// For an object, scripts rely on its finding at the top level, and on null if it is healthy.
    fn json(&self) -> Value {
        match self {
            Self::Namespace(_, survey) => json!(survey),
            Self::Object(_, diagnosis) if diagnosis.verdict == Verdict::Healthy => Value::Null,
            Self::Object(object, diagnosis) => {
                let unknown = Cause::Unknown.at(object, "could not be fully checked");
                let mut json = json!(diagnosis.finding.as_ref().unwrap_or(&unknown));
                (json["verdict"], json["unchecked"]) =
                    (json!(diagnosis.verdict), json!(diagnosis.unchecked));
                json
            }
        }
    }

    fn exit_code(&self) -> i32 {
        let (verdict, has_finding) = match self {
            Self::Object(_, diagnosis) => (diagnosis.verdict, diagnosis.finding.is_some()),
            Self::Namespace(_, survey) => (survey.verdict, !survey.problems.is_empty()),
        };
        match verdict {
            Verdict::Healthy => 0,
            _ if has_finding => 1,
            _ => EXIT_UNCHECKED,
        }
    }
}

impl Why {
    pub async fn run(self, session: &Session, global: &Global) -> anyhow::Result<i32> {
        let namespace = if self.all_namespaces { "" } else { &session.namespace };
        let object = self.subject(session).await?;
        let (report, objects) =
            why::resolve(&session.api, global.local.as_ref(), |facts| match &object {
                Some(object) => Report::Object(object, Box::new(why::diagnose(facts, object))),
                None => Report::Namespace(namespace, why::survey(facts, namespace)),
            })
            .await;
        let (text, json, code) = (report.text(), report.json(), report.exit_code());
        if let Some(path) = &self.bundle {
            bundle::write(&*session.api, path, namespace, report, &objects).await?;
        }
        match self.output {
            Format::Text => out!("{text}"),
            Format::Json => outln!("{json:#}"),
        }
        Ok(code)
    }

    async fn subject(&self, session: &Session) -> anyhow::Result<Option<Value>> {
        if self.object.is_empty() {
            // A mistyped namespace is empty, but not healthy.
            return match session.api.get(&Target::one(&NAMESPACES, "", &session.namespace)).await {
                Err(status) if status.is_not_found() && !self.all_namespaces => {
                    Err(explain(status))
                }
                _ => Ok(None),
            };
        }
        let target = match session.catalog.asked(&self.object)?.as_slice() {
            [one] if one.names.len() == 1 => session.target(&one.info, &one.names[0]),
            _ => anyhow::bail!("specify one object, such as pod/web-0"),
        };
        Ok(Some(tree(&*session.api.get(&target).await.map_err(explain)?)?))
    }
}
