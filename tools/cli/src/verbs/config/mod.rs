//! `config`: clusters, users and contexts of the kubeconfig. What a cluster, a user or a context is
//! set to are the flags of every verb: `--server`, `--token`, `--namespace`.

mod set;

use anyhow::bail;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use crate::Global;
use crate::kubeconfig::edit::{self, Property};
use crate::kubeconfig::{Files, entry};
use crate::manifest::text;
use crate::out::{errln, out, outln};
use crate::output::{Format, Printing};
use crate::table;

#[derive(Debug, Subcommand)]
pub enum Config {
    /// Print the merged kubeconfig, with secrets redacted
    View(View),
    /// List contexts
    GetContexts {
        /// Contexts to list [default: all]
        #[arg(value_name = "NAME")]
        names: Vec<String>,
        /// Output format
        #[arg(short = 'o', long, value_parser = ["name"], value_name = "FORMAT")]
        output: Option<String>,
        /// Do not print the header line
        #[arg(long)]
        no_headers: bool,
    },
    /// List clusters
    GetClusters,
    /// List users
    GetUsers,
    /// Print the name of the current context
    CurrentContext,
    /// Switch to another context
    #[command(alias = "use")]
    UseContext {
        /// Name of the context
        name: String,
    },
    /// Create or update a context from --cluster, --user and --namespace
    SetContext {
        /// Name of the context
        name: Option<String>,
        /// Update the current context
        #[arg(long)]
        current: bool,
    },
    /// Create or update a cluster from --server, --certificate-authority and --tls-server-name
    SetCluster {
        /// Name of the cluster
        name: String,
        #[command(flatten)]
        cluster: set::Cluster,
    },
    /// Create or update a user from --token, --client-certificate and --client-key
    SetCredentials {
        /// Name of the user
        name: String,
        #[command(flatten)]
        user: set::User,
    },
    /// Rename a context
    RenameContext {
        /// Name of the context
        name: String,
        /// New name of the context
        new: String,
    },
    /// Remove a context from the kubeconfig
    DeleteContext {
        /// Name of the context
        name: String,
    },
    /// Remove a cluster from the kubeconfig
    DeleteCluster {
        /// Name of the cluster
        name: String,
    },
    /// Remove a user from the kubeconfig
    DeleteUser {
        /// Name of the user
        name: String,
    },
    /// Set a single field
    Set {
        /// Dotted path of the field, such as contexts.dev.namespace
        property: String,
        /// New value
        value: String,
        /// Treat the value of a `-data` field as raw bytes instead of base64
        #[arg(long)]
        set_raw_bytes: bool,
    },
    /// Remove a field or an entry
    Unset {
        /// Dotted path of the field or entry, such as users.jane
        property: String,
    },
}

#[derive(Debug, Args)]
pub struct View {
    /// Print only the current context, with its cluster and user
    #[arg(long)]
    minify: bool,
    /// Embed the certificate files that the kubeconfig refers to
    #[arg(long)]
    flatten: bool,
    /// Do not redact secrets
    #[arg(long)]
    raw: bool,
    #[arg(long, default_value_t = true, num_args = 0..=1, require_equals = true, default_missing_value = "true", action = clap::ArgAction::Set, hide = true)]
    merge: bool,
    #[command(flatten)]
    printing: Printing,
}

impl Config {
    /// Fails if a flag names another entry than the one that the command changes.
    fn check_entry(&self, global: &Global, merged: &Value) -> anyhow::Result<()> {
        let (kind, flag, name) = match self {
            Self::SetContext { name: Some(name), .. }
            | Self::RenameContext { name, .. }
            | Self::DeleteContext { name } => ("context", &global.context, name.as_str()),
            Self::SetContext { current: true, .. } => {
                ("context", &global.context, text(merged, &["current-context"]))
            }
            Self::SetCluster { name, .. } | Self::DeleteCluster { name } => {
                ("cluster", &global.cluster, name.as_str())
            }
            Self::SetCredentials { name, .. } | Self::DeleteUser { name } => {
                ("user", &global.user, name.as_str())
            }
            _ => return Ok(()),
        };
        if let Some(other) = flag.as_deref().filter(|other| !other.is_empty() && *other != name) {
            bail!(
                "--{kind} does not select the {kind} to change, which would be {name:?}: remove the \
                 flag, and give {} as the name to change that {kind}",
                skiff_command::quote(other)
            );
        }
        Ok(())
    }

    pub fn run(self, global: &Global) -> anyhow::Result<i32> {
        let mut files = Files::load(global)?;
        let merged = files.merged();
        self.check_entry(global, &merged)?;
        match self {
            Self::View(view) => {
                files.must_exist()?;
                view.run(global, merged)?;
            }
            Self::GetContexts { names, output, no_headers } => {
                return contexts(&merged, &names, output.is_some(), no_headers);
            }
            Self::GetClusters => names(&merged, "clusters"),
            Self::GetUsers => names(&merged, "users"),
            Self::CurrentContext => match text(&merged, &["current-context"]) {
                "" => bail!("current-context is not set"),
                name => outln!("{name}"),
            },
            Self::UseContext { name } => {
                if entry(&merged, "contexts", &name).is_none() {
                    bail!("no context exists with the name: {name:?}");
                }
                let main = files.main();
                main.tree["current-context"] = json!(name);
                main.save()?;
                outln!("Switched to context {name:?}.");
            }
            Self::SetContext { name, current } => {
                set::context(
                    &mut files,
                    global,
                    name,
                    current.then(|| text(&merged, &["current-context"])),
                )?;
            }
            Self::SetCluster { name, cluster } => cluster.set(&mut files, global, &name)?,
            Self::SetCredentials { name, user } => user.set(&mut files, global, &name)?,
            Self::RenameContext { name, new } => rename(&mut files, &merged, &name, &new)?,
            Self::DeleteContext { name } => {
                delete(&mut files, "contexts", "context", &name)?;
                if text(&merged, &["current-context"]) == name {
                    let select = skiff_command::Command::new(crate::program())
                        .with(&crate::printed::kubeconfig(global, &files))
                        .words("config use-context");
                    errln!(
                        "warning: this removed your active context, use \"{select}\" to select a different one"
                    );
                }
            }
            Self::DeleteCluster { name } => delete(&mut files, "clusters", "cluster", &name)?,
            Self::DeleteUser { name } => delete(&mut files, "users", "user", &name)?,
            Self::Set { property, value, set_raw_bytes } => {
                set::property(&mut files, &property, &value, set_raw_bytes)?;
            }
            Self::Unset { property } => {
                unset(&mut files, &merged, &property)?;
                outln!("Property {property:?} unset.");
            }
        }
        Ok(0)
    }
}

impl View {
    fn run(self, global: &Global, mut config: Value) -> anyhow::Result<()> {
        if self.minify {
            let current = text(&config, &["current-context"]).to_owned();
            let name = global.context.clone().unwrap_or(current);
            if name.is_empty() {
                bail!("current-context must exist in order to minify");
            }
            let Some(small) = edit::minified(&config, &name) else {
                bail!("cannot locate context {name}");
            };
            config = small;
        }
        if self.flatten {
            set::embed(&mut config)?;
        }
        if !self.raw && !self.flatten {
            config = edit::redacted(config);
        }
        let printer = self.printing.printer()?;
        let format = printer.format.as_ref().unwrap_or(&Format::Yaml);
        out!("{}", format.render(&config, true)?);
        Ok(())
    }
}

fn names(config: &Value, list: &str) {
    outln!("NAME");
    let entries = config[list].as_array().into_iter().flatten();
    entries.for_each(|entry| outln!("{}", text(entry, &["name"])));
}

fn contexts(
    config: &Value,
    wanted: &[String],
    bare: bool,
    no_headers: bool,
) -> anyhow::Result<i32> {
    let current = text(config, &["current-context"]);
    let all = config["contexts"].as_array().into_iter().flatten();
    let shown =
        all.filter(|entry| wanted.is_empty() || wanted.iter().any(|name| entry["name"] == **name));
    let row = |one: &Value| {
        let (name, field) =
            (text(one, &["name"]), |key: &str| text(one, &["context", key]).to_owned());
        let mark = if name == current { "*" } else { "" };
        vec![mark.to_owned(), name.to_owned(), field("cluster"), field("user"), field("namespace")]
    };
    let rows: Vec<Vec<String>> = shown.map(row).collect();
    if bare {
        rows.iter().for_each(|row| outln!("{}", row[1]));
    } else {
        let header = ["CURRENT", "NAME", "CLUSTER", "AUTHINFO", "NAMESPACE"];
        out!("{}", table::layout(&header, &rows, !no_headers));
    }
    let missing = wanted.iter().filter(|name| !rows.iter().any(|row| row[1] == **name));
    let missing: Vec<_> = missing.collect();
    missing.iter().for_each(|name| errln!("error: context {name} not found"));
    Ok(i32::from(!missing.is_empty()))
}

fn rename(files: &mut Files, merged: &Value, name: &str, new: &str) -> anyhow::Result<()> {
    if new.is_empty() {
        bail!("You must specify a new non-empty context name");
    }
    if entry(merged, "contexts", name).is_none() {
        bail!("cannot rename the context {name:?}, it's not in {}", files.shown());
    }
    if entry(merged, "contexts", new).is_some() {
        bail!(
            "cannot rename the context {name:?}, the context {new:?} already exists in {}",
            files.shown()
        );
    }
    let home = files.home("contexts", name);
    edit::rename(&mut home.tree, "contexts", name, new);
    home.save()?;
    if text(merged, &["current-context"]) == name {
        let main = files.main();
        main.tree["current-context"] = json!(new);
        main.save()?;
    }
    outln!("Context {name:?} renamed to {new:?}.");
    Ok(())
}

fn delete(files: &mut Files, list: &str, what: &str, name: &str) -> anyhow::Result<()> {
    let home = files.home(list, name);
    let path = home.path.display().to_string();
    if !edit::remove(&mut home.tree, list, name) {
        bail!("cannot delete {what} {name}, not in {path}");
    }
    home.save()?;
    outln!("deleted {what} {name} from {path}");
    Ok(())
}

fn unset(files: &mut Files, merged: &Value, path: &str) -> anyhow::Result<()> {
    match edit::property(path).map_err(anyhow::Error::msg)? {
        Property::Top(key) => {
            let file = match key {
                "current-context" => files.with_current_context(),
                _ => Some(files.main()),
            };
            file.map_or(Ok(()), |file| {
                file.tree[key] = json!("");
                file.save()
            })
        }
        Property::List(list) => {
            let mut entries = merged[list].as_array().into_iter().flatten();
            entries.try_for_each(|entry| remove(files, list, text(entry, &["name"])))
        }
        Property::Entry { list, name, field: None } => remove(files, list, name),
        Property::Entry { list, name, field: Some((field, _)) } => {
            if entry(merged, list, name).is_none() {
                bail!("current map key `{name}` is invalid");
            }
            let home = files.home(list, name);
            if let Some((fields, _)) = edit::entry_mut(&mut home.tree, list, name) {
                fields.remove(field);
            }
            home.save()
        }
    }
}

/// Removes an entry if it exists.
fn remove(files: &mut Files, list: &str, name: &str) -> anyhow::Result<()> {
    let home = files.home(list, name);
    if !edit::remove(&mut home.tree, list, name) {
        return Ok(());
    }
    home.save()
}
