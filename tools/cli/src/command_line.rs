//! The command that the user has typed, and the flags that it was given.

use std::any::TypeId;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command};

use crate::global_flags::{Group, IMPERSONATION, Usage, Verdict};
use crate::help::Layout;
use crate::out::errln;
use crate::{Global, flags, program};

#[derive(Debug)]
pub struct CommandLine {
    /// The names of the command, without aliases, such as `snapshot save`.
    pub path: String,
    pub usage: Usage,
    /// Those of the last subcommand, which include the global flags.
    matches: ArgMatches,
    root: fn() -> Command,
}

impl CommandLine {
    pub(crate) fn new(root: fn() -> Command, layout: &Layout, mut matches: ArgMatches) -> Self {
        let mut names = Vec::new();
        while let Some((name, inner)) = matches.remove_subcommand() {
            names.push(name);
            matches = inner;
        }
        let path = names.join(" ");
        let usage = layout.usage_of(&path).copied().unwrap_or(Usage::changes(&[]));
        Self { path, usage, matches, root }
    }

    /// True if the user has set the argument with this ID, and not to `false`.
    pub fn has(&self, id: &str) -> bool {
        self.matches.try_contains_id(id).unwrap_or(false)
            && self.matches.value_source(id) == Some(ValueSource::CommandLine)
            && !matches!(self.matches.try_get_one::<bool>(id), Ok(Some(false)))
    }

    /// The value of an argument, or its default.
    pub fn file(&self, id: &str) -> Option<&Path> {
        self.matches.try_get_one::<PathBuf>(id).ok().flatten().map(PathBuf::as_path)
    }

    /// Rejects or reports each global flag that the command does not use.
    pub fn check(&self) -> anyhow::Result<()> {
        self.report(|flag| self.usage.verdict(flag))
    }

    /// The same for flags that the command uses only in another form.
    pub fn check_unused(&self, groups: &[Group]) -> anyhow::Result<()> {
        self.report(|flag| {
            if self.usage.uses(flag) && groups.iter().any(|group| group.contains(&flag)) {
                return self.usage.verdict_if_unused(flag);
            }
            Verdict::Accept
        })
    }

    fn report(&self, verdict: impl Fn(&str) -> Verdict) -> anyhow::Result<()> {
        let global = Global::augment_args(Command::new("global"));
        let given = global.get_arguments().filter(|arg| self.has(arg.get_id().as_str()));
        let given: Vec<&str> = given.filter_map(|arg| arg.get_long()).collect();
        let command = format!("{} {}", program(), self.path);
        if let Some(flag) = given.iter().find(|flag| verdict(flag) == Verdict::Reject) {
            if IMPERSONATION.contains(flag) {
                bail!(
                    "`{command}` cannot act as another user, so nothing was changed: remove --{flag}"
                );
            }
            let remove = format!("remove --{flag}");
            let advice = self.usage.advice(flag).unwrap_or(&remove);
            bail!("`{command}` does not use --{flag}, so nothing was changed: {advice}");
        }
        // Other programs read kubectl's output, and kubectl prints no such warning.
        if program() == "kubectl" {
            return Ok(());
        }
        for flag in given.iter().filter(|flag| verdict(flag) == Verdict::Warn) {
            let advice = self.usage.advice(flag).map(|advice| format!(": {advice}"));
            errln!("Warning: --{flag} has no effect on `{command}`{}", advice.unwrap_or_default());
        }
        Ok(())
    }

    /// A flag names another target: fails if the command changes something, and otherwise warns.
    pub fn report_other_target(&self, problem: &str, advice: &str) -> anyhow::Result<()> {
        if self.usage.changes {
            bail!("{problem}, so nothing was changed. {advice}");
        }
        errln!("Warning: {problem}. {advice}");
        Ok(())
    }

    /// The command's own arguments, without the global flags and those with an ID in `except`.
    /// `convert` replaces each path.
    pub fn arguments(
        &self,
        except: &[&str],
        convert: &dyn Fn(&Path) -> anyhow::Result<PathBuf>,
    ) -> anyhow::Result<Vec<OsString>> {
        let root = flags::whole((self.root)());
        let command =
            self.path.split(' ').try_fold(&root, |parent, name| parent.find_subcommand(name));
        let command = command.with_context(|| format!("unknown command {}", self.path))?;
        let mut words = Vec::new();
        let mut positionals = Vec::new();
        for arg in command.get_arguments() {
            let id = arg.get_id().as_str();
            let is_global = root.get_arguments().any(|global| global.get_id() == id);
            if is_global || except.contains(&id) || !self.has(id) {
                continue;
            }
            let flag = arg.get_long().map(|long| OsString::from(format!("--{long}")));
            if !arg.get_action().takes_values() {
                words.extend(flag);
                continue;
            }
            let is_path = arg.get_value_parser().type_id() == TypeId::of::<PathBuf>();
            for value in self.matches.get_raw(id).into_iter().flatten() {
                let value =
                    if is_path { convert(Path::new(value))?.into() } else { value.to_owned() };
                match &flag {
                    Some(flag) => words.push([flag.clone(), value].join(OsStr::new("="))),
                    None => positionals.push(value),
                }
            }
        }
        if !positionals.is_empty() {
            words.push("--".into());
        }
        Ok([words, positionals].concat())
    }
}
