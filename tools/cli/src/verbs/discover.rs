//! `api-resources`, `api-versions` and `version`.

use clap::Args;
use serde_json::{Value, json};
use skiff_client::ResourceInfo;
use skiff_client::rest::Rest;
use skiff_kit::version;

use crate::Global;
use crate::connect::{Session, explain, rest};
use crate::manifest::text;
use crate::out::{out, outln};
use crate::{goyaml, machines, output, program, table};

#[derive(Debug, Args)]
pub struct ApiResources {
    /// Output format. `wide` adds verbs and categories
    #[arg(short = 'o', long, value_parser = ["wide", "name"], value_name = "FORMAT")]
    output: Option<String>,
    /// List only namespaced types, or only cluster-scoped types if false
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    namespaced: Option<bool>,
    /// List only the types in this API group, such as apps
    #[arg(long, value_name = "GROUP")]
    api_group: Option<String>,
    /// List only the types that support all of these verbs, such as list,watch
    #[arg(long, value_delimiter = ',')]
    verbs: Vec<String>,
    /// List only the types that are in all of these categories, such as all
    #[arg(long, value_delimiter = ',')]
    categories: Vec<String>,
    /// Column to sort by, instead of the API group
    #[arg(long, value_parser = ["name", "kind"], value_name = "COLUMN")]
    sort_by: Option<String>,
    /// Do not print the header line
    #[arg(long)]
    no_headers: bool,
    #[arg(long, hide = true)]
    cached: bool,
}

impl ApiResources {
    pub fn run(self, session: &Session) -> anyhow::Result<i32> {
        let all = session.catalog.infos();
        // Of several versions of a kind the preferred one comes first.
        let is_preferred = |(at, info): &(usize, &ResourceInfo)| {
            let key = (&info.resource.group, &info.resource.plural);
            !all[..*at].iter().any(|one| (&one.resource.group, &one.resource.plural) == key)
        };
        let infos = all.iter().enumerate().filter(is_preferred).map(|(_, info)| info);
        let mut infos: Vec<&ResourceInfo> = infos.filter(|info| self.shows(info)).collect();
        let key = |info: &ResourceInfo| match self.sort_by.as_deref() {
            Some("name") => info.resource.plural.to_string(),
            Some(_) => info.kind.clone(),
            None => info.resource.group.to_string(),
        };
        infos.sort_by_cached_key(|info| (key(info), info.resource.plural.to_string()));
        if self.output.as_deref() == Some("name") {
            infos.iter().for_each(|info| outln!("{}", info.resource.group_resource()));
            return Ok(0);
        }
        let mut header = vec!["NAME", "SHORTNAMES", "APIVERSION", "NAMESPACED", "KIND"];
        let wide = self.output.is_some();
        if wide {
            header.extend(["VERBS", "CATEGORIES"]);
        }
        let row = |info: &&ResourceInfo| {
            let mut row = vec![
                info.resource.plural.to_string(),
                info.short_names.join(","),
                info.resource.api_version(),
                info.namespaced.to_string(),
                info.kind.clone(),
            ];
            if wide {
                row.extend([info.verbs.join(","), info.categories.join(",")]);
            }
            row
        };
        let rows: Vec<_> = infos.iter().map(row).collect();
        out!("{}", table::layout(&header, &rows, !self.no_headers));
        Ok(0)
    }

    fn shows(&self, info: &ResourceInfo) -> bool {
        self.namespaced.is_none_or(|wanted| info.namespaced == wanted)
            && self.api_group.as_ref().is_none_or(|group| *info.resource.group == **group)
            && self.verbs.iter().all(|verb| info.verbs.contains(verb))
            && self.categories.iter().all(|category| info.categories.contains(category))
    }
}

#[derive(Debug, Args)]
pub struct ApiVersions {}

impl ApiVersions {
    pub async fn run(self, rest: &Rest) -> anyhow::Result<i32> {
        let groups: Value = serde_json::from_slice(&rest.get("/apis").await.map_err(explain)?)?;
        let groups = groups["groups"].as_array().into_iter().flatten();
        let versions = groups.flat_map(|group| group["versions"].as_array().into_iter().flatten());
        let mut versions: Vec<&str> =
            versions.map(|version| text(version, &["groupVersion"])).collect();
        versions.push("v1");
        versions.sort_unstable();
        versions.iter().for_each(|version| outln!("{version}"));
        Ok(0)
    }
}

#[derive(Debug, Args)]
pub struct Version {
    /// Print only the client version, without contacting the server
    #[arg(long, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true", action = clap::ArgAction::Set, value_name = "BOOL")]
    client: bool,
    /// Output format
    #[arg(short = 'o', long, value_parser = ["json", "yaml"], value_name = "FORMAT")]
    output: Option<String>,
}

impl Version {
    pub async fn run(self, global: &Global) -> anyhow::Result<i32> {
        let request = async {
            let answer = rest(global)?.get("/version").await.map_err(explain)?;
            anyhow::Ok(serde_json::from_slice::<Value>(&answer)?)
        };
        // The client's version is printed also if the server's is not available.
        let (server, outcome) =
            match if self.client { None } else { Some(request.await) }.transpose() {
                Ok(server) => (server, Ok(0)),
                Err(error) => (None, Err(error)),
            };
        let [major, minor] = version::KUBERNETES;
        let Some(format) = &self.output else {
            outln!("Client Version: v{major}.{minor}.0 (skiff v{})", version::own());
            if let Some(server) = server {
                outln!("Server Version: {}", text(&server, &["gitVersion"]));
                // kubectl says no more.
                if program() != "kubectl" {
                    let rows = machines::versions(global).await;
                    out!("{}", table::layout(&["MACHINE", "SKIFF"], &rows, !rows.is_empty()));
                }
            }
            return outcome;
        };
        let platform = skiff_kit::version::platform();
        let mut versions = json!({"clientVersion": {
            "major": major, "minor": minor, "gitVersion": version::of_kubernetes(),
            "platform": platform}});
        if let Some(server) = server {
            versions["serverVersion"] = server;
        }
        match format.as_str() {
            "yaml" => out!("{}", goyaml::text(&versions)),
            _ => out!("{}", output::json(&versions)?),
        }
        outcome
    }
}
