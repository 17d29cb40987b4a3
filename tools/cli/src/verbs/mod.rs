//! The verbs: flags in, calls to the API, text out.

pub mod api_proto;
pub mod apply;
pub mod attach;
pub mod auth;
pub mod autoscale;
pub mod certificate;
pub mod cluster_info;
pub mod completion;
pub mod config;
pub mod console;
pub mod cp;
pub mod create;
pub mod debug;
pub mod delete;
pub mod describe;
pub mod diff;
pub mod discover;
pub mod edit;
pub mod events;
pub mod exec;
pub mod explain;
pub mod expose;
pub mod files;
pub mod get;
pub mod history;
pub mod kept;
pub mod kustomize;
pub mod label;
pub mod logs;
pub mod migrate;
pub mod nodes;
pub mod objects;
pub mod options;
pub mod patch;
pub mod pods;
pub mod port_forward;
pub mod proxy;
pub mod raw;
pub mod replace;
pub mod rollout;
pub mod run;
pub mod scale;
pub mod set;
pub mod streams;
pub mod together;
pub mod top;
pub mod trace;
pub mod wait;
pub mod why;
pub mod writing;

#[cfg(test)]
mod follow_tests;
#[cfg(test)]
mod harm_tests;

use std::sync::Arc;

use clap::Args;
use futures_util::future::BoxFuture;
use serde_json::Value;
use skiff_client::{ListOptions, ResourceInfo, Target};
use skiff_inspect::snapshot::list;
use skiff_proto::{FieldSelector, Object, Resource, Selector, Status};
use tokio::time::timeout;

use crate::connect::{Lost, Session, connect, explain, offline, rest, server, warnings, who};
use crate::resources::{Asked, Catalog};
use crate::{Global, Verb};

/// Runs a verb; the result is the process's exit code.
/// Boxed: see "Build time" in ARCHITECTURE.md.
pub fn run(mut global: Global, verb: Verb) -> BoxFuture<'static, anyhow::Result<i32>> {
    skiff_client::warnings::set_handler(crate::connect::warn);
    // There it is whom a role is given to, not who asks.
    let of_role = match &verb {
        Verb::Create(create) => create.is_binding(),
        Verb::Set(set) => set.is_subject(),
        _ => false,
    };
    if of_role {
        global.user = None;
    }
    let limit = global.request_timeout.and_then(|limit| limit.positive());
    let limit = limit.filter(|limit| !limit.is_zero());
    let late = || anyhow::anyhow!("the server took longer than --request-timeout allows");
    Box::pin(async move {
        let is_strict = global.warnings_as_errors;
        let code = match (limit, verb) {
            (None, verb) => dispatch(global, verb).await?,
            // The limit is how a watch is meant to end.
            (Some(limit), Verb::Get(get)) if get.is_watch() => {
                let session = timeout(limit, connect(&global)).await.map_err(|_| late())??;
                timeout(limit, get.run(&session)).await.unwrap_or(Ok(0))?
            }
            (Some(limit), verb) => {
                timeout(limit, dispatch(global, verb)).await.map_err(|_| late())??
            }
        };
        match warnings() {
            1 if is_strict && code == 0 => anyhow::bail!("1 warning received"),
            many @ 2.. if is_strict && code == 0 => anyhow::bail!("{many} warnings received"),
            _ => Ok(code),
        }
    })
}

async fn dispatch(global: Global, verb: Verb) -> anyhow::Result<i32> {
    if let Some(request) = raw::Request::of(&verb)? {
        return request.send(&rest(&global)?).await;
    }
    let session = match &verb {
        Verb::Create(create) if create.is_offline() => offline(&global)?,
        _ if is_alone(&verb) => return alone(global, verb).await,
        Verb::Diff(_) => match connect(&global).await {
            Ok(session) => session,
            // For `diff`, 1 means that there is a difference.
            Err(error) => {
                crate::out::errln!("{}", crate::error_line(&error));
                return Ok(2);
            }
        },
        _ => connect(&global).await?,
    };
    in_session(global, verb, session).await
}

async fn in_session(global: Global, verb: Verb, session: Session) -> anyhow::Result<i32> {
    match verb {
        Verb::Get(verb) => verb.run(&session).await,
        Verb::Describe(verb) => verb.run(&session).await,
        Verb::Apply(verb) => verb.run(&session, global.namespace.as_deref()).await,
        Verb::Diff(verb) => verb.run(&session).await,
        Verb::Edit(verb) => verb.run(&session).await,
        Verb::Replace(verb) => verb.run(&session).await,
        Verb::Run(verb) => verb.run(&session).await,
        Verb::Expose(verb) => verb.run(&session).await,
        Verb::Create(verb) => verb.run(&session, global.namespace.as_deref()).await,
        Verb::Auth(verb) => verb.run(&session).await,
        Verb::Certificate(verb) => verb.run(&session).await,
        Verb::Debug(verb) => verb.run(&session).await,
        Verb::Delete(verb) => verb.run(&session, global.namespace.as_deref()).await,
        Verb::Logs(verb) => verb.run(&session).await,
        Verb::Exec(verb) => verb.run(&session).await,
        Verb::Attach(verb) => verb.run(&session).await,
        Verb::PortForward(verb) => verb.run(&session).await,
        Verb::Cp(verb) => verb.run(&session).await,
        Verb::Scale(verb) => verb.run(&session).await,
        Verb::Autoscale(verb) => verb.run(&session).await,
        Verb::Top(verb) => verb.run(&session).await,
        Verb::Rollout(verb) => verb.run(&session).await,
        Verb::Set(verb) => verb.run(&session).await,
        Verb::Patch(verb) => verb.run(&session).await,
        Verb::Label(verb) => verb.run(&session).await,
        Verb::Annotate(verb) => verb.run(&session).await,
        Verb::Wait(verb) => verb.run(&session).await,
        Verb::Cordon(verb) => verb.run(&session, true).await,
        Verb::Uncordon(verb) => verb.run(&session, false).await,
        Verb::Drain(verb) => verb.run(&session).await,
        Verb::Taint(verb) => verb.run(&session).await,
        Verb::Trace(verb) => verb.run(&session, &global).await,
        Verb::Why(verb) => verb.run(&session, &global).await,
        Verb::History(verb) => verb.run(&session, &global).await,
        Verb::Explain(verb) => verb.run(&session, &rest(&global)?).await,
        Verb::Events(verb) => verb.run(&session).await,
        Verb::ClusterInfo(verb) => verb.run(&session, &server(&global)?.0.url).await,
        Verb::ApiVersions(verb) => verb.run(&rest(&global)?).await,
        Verb::ApiResources(verb) => verb.run(&session),
        verb @ (Verb::Version(_)
        | Verb::Proxy(_)
        | Verb::Console(_)
        | Verb::Migrate(_)
        | Verb::Config(_)
        | Verb::Kustomize(_)
        | Verb::ApiProto(_)
        | Verb::Plugin(_)
        | Verb::Options(_)
        | Verb::Completion(_)
        | Verb::Complete(_)) => alone(global, verb).await,
    }
}

/// The cluster is not asked, or not yet.
fn is_alone(verb: &Verb) -> bool {
    matches!(
        verb,
        Verb::Version(_)
            | Verb::Proxy(_)
            | Verb::Console(_)
            | Verb::Migrate(_)
            | Verb::Config(_)
            | Verb::Kustomize(_)
            | Verb::ApiProto(_)
            | Verb::Plugin(_)
            | Verb::Options(_)
            | Verb::Completion(_)
            | Verb::Complete(_)
    )
}

async fn alone(global: Global, verb: Verb) -> anyhow::Result<i32> {
    match verb {
        Verb::Version(verb) => verb.run(&global).await,
        Verb::Console(verb) => verb.run(&global).await,
        Verb::Migrate(verb) => verb.run(&global).await,
        Verb::Proxy(verb) => verb.run(who(&global)?).await,
        Verb::Config(verb) => verb.run(&global),
        Verb::Options(verb) => verb.run(),
        Verb::Completion(verb) => verb.run(),
        Verb::Complete(verb) => verb.run(global).await,
        Verb::Kustomize(verb) => verb.run(),
        Verb::ApiProto(verb) => verb.run(),
        Verb::Plugin(verb) => verb.run(),
        _ => Ok(0),
    }
}

// Which objects of a kind are meant.
#[derive(Debug, Clone, Default, Args)]
pub struct Selection {
    /// Label selector, such as `app=web,tier!=cache` or `env in (a,b)`
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    pub selector: Option<String>,
    /// Field selector, such as `metadata.name=web`
    #[arg(long, value_name = "SELECTOR")]
    pub field_selector: Option<String>,
    /// Use all namespaces instead of the current one
    #[arg(short = 'A', long)]
    pub all_namespaces: bool,
}

impl Selection {
    pub fn options(&self) -> anyhow::Result<ListOptions> {
        Ok(ListOptions {
            labels: Selector::parse(self.selector.as_deref().unwrap_or_default())?,
            fields: FieldSelector::parse(self.field_selector.as_deref().unwrap_or_default())?,
            ..Default::default()
        })
    }

    pub fn is_empty(&self) -> bool {
        self.selector.is_none() && self.field_selector.is_none()
    }

    /// Names say already which objects are meant.
    pub fn check_beside(&self, asked: &Asked) -> anyhow::Result<()> {
        if !asked.names.is_empty() && !self.is_empty() {
            anyhow::bail!("name cannot be provided when a selector is specified");
        }
        if !asked.names.is_empty() && self.all_namespaces {
            anyhow::bail!("a resource cannot be retrieved by name across all namespaces");
        }
        Ok(())
    }

    /// What chooses among the objects of manifests; `words` are the verb's arguments.
    pub fn in_files(&self, words: &[String]) -> anyhow::Result<Selector> {
        if !words.is_empty() {
            anyhow::bail!(
                "when paths, URLs, or stdin is provided as input, you may not specify resource arguments as well"
            );
        }
        // kubectl passes over it, and so takes more objects than were asked for.
        if self.field_selector.is_some() {
            anyhow::bail!("--field-selector cannot be used with -f or -k");
        }
        Ok(self.options()?.labels)
    }
}

impl Session {
    /// The namespace of a request for this kind.
    pub fn namespace_of(&self, info: &ResourceInfo, all: bool) -> &str {
        if info.namespaced && !all { &self.namespace } else { "" }
    }

    /// The same connection, for what a manifest puts into another namespace.
    pub fn within(&self, namespace: &str) -> Self {
        let catalog = Catalog::new(self.catalog.infos().to_vec());
        Self { api: self.api.clone(), catalog, namespace: namespace.to_owned(), ..*self }
    }

    pub fn target(&self, info: &ResourceInfo, name: &str) -> Target {
        Target::one(&info.resource, self.namespace_of(info, false), name)
    }

    /// The named objects, or those that are selected, in name order.
    pub async fn fetch(
        &self,
        asked: &Asked,
        selection: &Selection,
    ) -> anyhow::Result<Vec<Arc<Object>>> {
        if asked.names.is_empty() {
            let target = Target::all(
                &asked.info.resource,
                self.namespace_of(&asked.info, selection.all_namespaces),
            );
            let options = selection.options()?;
            let listed = list::all(&*self.api, &target, options.clone()).await;
            let listed = listed.map_err(|status| explain(unfound(&target, &options, status)));
            return listed.map(|(objects, _)| objects);
        }
        selection.check_beside(asked)?;
        let mut found = Vec::new();
        for name in &asked.names {
            found.push(self.api.get(&self.target(&asked.info, name)).await.map_err(explain)?);
        }
        Ok(found)
    }

    /// The same, and what the server says of each name or list that it does not give: what is
    /// missing or forbidden hides nothing else.
    pub async fn fetch_found(
        &self,
        asked: &Asked,
        selection: &Selection,
    ) -> anyhow::Result<(Vec<Arc<Object>>, Vec<anyhow::Error>)> {
        // Faults of the command line end the verb.
        selection.options()?;
        selection.check_beside(asked)?;
        let (mut found, mut missing) = (Vec::new(), Vec::new());
        let mut note = |answer: anyhow::Result<Vec<Arc<Object>>>| {
            match answer {
                Ok(objects) => found.extend(objects),
                Err(why) if why.is::<Lost>() => return Err(why),
                Err(why) => missing.push(why),
            }
            Ok(())
        };
        if asked.names.is_empty() {
            note(self.fetch(asked, selection).await)?;
        }
        for name in &asked.names {
            let answer = self.api.get(&self.target(&asked.info, name)).await;
            note(answer.map(|object| vec![object]).map_err(explain))?;
        }
        Ok((found, missing))
    }

    /// Follows continue tokens to the end.
    pub async fn list_all(
        &self,
        target: &Target,
        options: ListOptions,
    ) -> anyhow::Result<Vec<Arc<Object>>> {
        Ok(self.listed(target, options).await?.0)
    }

    /// The same, or the server's words if the user may not list them.
    pub async fn list_allowed(
        &self,
        target: &Target,
        options: ListOptions,
    ) -> anyhow::Result<Result<Vec<Arc<Object>>, Status>> {
        list::if_allowed(&*self.api, target, options).await
    }

    /// The objects, and the version to follow them from: an object's own version may be older than
    /// the changes that the server remembers, a list's is not.
    pub async fn listed(
        &self,
        target: &Target,
        options: ListOptions,
    ) -> anyhow::Result<(Vec<Arc<Object>>, String)> {
        list::all(&*self.api, target, options).await.map_err(explain)
    }

    /// One object, if it is there, and the version to follow it from.
    pub async fn seen(&self, target: &Target) -> anyhow::Result<(Option<Arc<Object>>, String)> {
        let options = ListOptions {
            fields: FieldSelector::equal("metadata.name", &target.name),
            ..Default::default()
        };
        let place = Target::all(&target.resource, &target.namespace);
        let (objects, version) = self.listed(&place, options).await?;
        Ok((objects.into_iter().next(), version))
    }
}

/// What the server has against a list, with what was looked for, as kubectl tells it.
fn unfound(target: &Target, options: &ListOptions, mut status: Status) -> Status {
    if !matches!(status.code, 400 | 404 | 405) {
        return status;
    }
    let Resource { group, version, plural } = &target.resource;
    let what = format!("{group}/{version}, Resource={plural}");
    let (labels, fields) = (options.labels.to_string(), options.fields.to_string());
    let why = std::mem::take(&mut status.message);
    status.message = match labels.is_empty() && fields.is_empty() {
        true => format!("Unable to list {what:?}: {why}"),
        false => format!(
            "Unable to find {what:?} that match label selector {labels:?}, field selector {fields:?}: {why}"
        ),
    };
    status
}

/// The object's JSON as a tree, for printing.
pub fn tree(object: &Object) -> anyhow::Result<Value> {
    Ok(object.parse()?)
}
