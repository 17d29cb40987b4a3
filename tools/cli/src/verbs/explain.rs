//! `explain`: what the fields of a kind mean, as the server describes them.

use clap::Args;
use serde_json::Value;
use skiff_client::ResourceInfo;
use skiff_client::rest::Rest;
use skiff_kinds::json_path::Template;

use crate::connect::{Session, explain as told};
use crate::explain::{Question, explain, openapi_v2};
use crate::out::{errln, out};
use crate::program;

const OPENAPI_V2: &str = "plaintext-openapiv2";

#[derive(Debug, Args)]
pub struct Explain {
    /// Resource type, or the path of a field such as pods.spec.containers
    resource: Vec<String>,
    /// List nested fields as well
    #[arg(short = 'R', long, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true", action = clap::ArgAction::Set, value_name = "BOOL")]
    recursive: bool,
    /// With --recursive, how many levels to list. 0 means all
    #[arg(long, default_value_t = 0, value_name = "NUMBER")]
    max_depth: usize,
    /// API version to describe, such as apps/v1
    #[arg(long, value_name = "GROUP/VERSION", default_value = "", hide_default_value = true)]
    api_version: String,
    /// Output format. `plaintext-openapiv2` is the format of kubectl before 1.27
    #[arg(short = 'o', long, default_value = "plaintext", value_parser = ["plaintext", OPENAPI_V2], value_name = "FORMAT")]
    output: String,
}

impl Explain {
    pub async fn run(self, session: &Session, rest: &Rest) -> anyhow::Result<i32> {
        let [asked] = self.resource.as_slice() else {
            match self.resource.is_empty() {
                true => anyhow::bail!(
                    "You must specify the type of resource to explain. Use \"{} api-resources\" for a complete list of supported resources.",
                    program()
                ),
                false => anyhow::bail!("We accept only this format: explain RESOURCE"),
            }
        };
        if self.max_depth > 0 && !self.recursive {
            anyhow::bail!("--max-depth requires --recursive");
        }
        let template =
            Template::expression(&format!(".{}", asked.strip_suffix('.').unwrap_or(asked)))?;
        let Some(fields) = template.fields() else {
            anyhow::bail!("invalid jsonpath syntax, all nodes must be field nodes");
        };
        let (mut info, path) = match split(session, &fields) {
            Ok(found) => found,
            Err(error) => {
                errln!("{error}");
                return Ok(1);
            }
        };
        if !self.api_version.is_empty() {
            info = session.catalog.of_kind(&self.api_version, &info.kind)?;
        }
        let resource = &info.resource;
        let place = match &*resource.group {
            _ if self.output == OPENAPI_V2 => "/openapi/v2".to_owned(),
            "" => format!("/openapi/v3/api/{}", resource.version),
            group => format!("/openapi/v3/apis/{group}/{}", resource.version),
        };
        let document = rest.get(&place).await.map_err(told)?;
        let document: Value = serde_json::from_slice(&document)?;
        let question = Question {
            group: &resource.group,
            version: &resource.version,
            kind: &info.kind,
            path: &path,
            recursive: self.recursive,
            max_depth: self.max_depth,
        };
        if self.output == OPENAPI_V2 {
            out!("{}", openapi_v2::explain(&document, &question).map_err(anyhow::Error::msg)?);
            return Ok(0);
        }
        let (text, fault) = explain(&document, &question);
        out!("{text}");
        fault.map_or(Ok(0), |why| Err(anyhow::Error::msg(why)))
    }
}

/// `deployments.apps.spec.template`: the kind, with its group if that is said, and the path.
fn split<'a>(
    session: &'a Session,
    parts: &[&'a str],
) -> anyhow::Result<(&'a ResourceInfo, Vec<&'a str>)> {
    let (kind, path) = parts.split_first().unwrap_or((&"", &[]));
    for behind in (1..=path.len()).rev() {
        let (group, rest) = path.split_at(behind);
        if let Ok(info) = session.catalog.find(&format!("{kind}.{}", group.join("."))) {
            return Ok((info, rest.to_vec()));
        }
    }
    Ok((session.catalog.find(kind)?, path.to_vec()))
}
