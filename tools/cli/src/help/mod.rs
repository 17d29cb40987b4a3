//! The layout of `--help`: command groups, examples and line wrapping.
//!
//! It is applied only after the command line turns out to be a request for help, so it adds
//! nothing to the start of other commands.

mod client;
mod tips;

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command, Error};

use client::CLIENT;

use crate::global_flags::Usage;

/// Width of a description. clap indents it by 10 columns.
const TEXT_WIDTH_COLUMNS: usize = 88;

/// What a program adds to the help of the client commands.
#[derive(Debug, Clone, Copy, Default)]
pub struct Layout {
    /// Headings of the top-level help, each with the names of its commands.
    pub groups: &'static [(&'static str, &'static [&'static str])],
    pub examples: &'static [Example],
    /// The global flags of each command.
    pub usages: &'static [Usage],
    /// Lists local clusters or their nodes, for completion.
    pub local_names: Option<fn(&crate::Global, &LocalNames) -> Vec<String>>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum LocalNames {
    Clusters,
    /// Of the cluster with this name, or else of the current one.
    Nodes(Option<String>),
}

/// A command, a comment, and the arguments that follow the command's name.
pub type Example = (&'static str, &'static str, &'static str);

impl Layout {
    /// The heading under which a top-level command is listed.
    pub fn group_of(&self, command: &str) -> Option<&'static str> {
        let mut groups = self.groups.iter().chain(CLIENT.groups);
        groups.find(|(_, names)| names.contains(&command)).map(|(heading, _)| *heading)
    }

    /// The program's examples and those of the client.
    pub fn all_examples(&self) -> impl Iterator<Item = &'static Example> {
        self.examples.iter().chain(CLIENT.examples)
    }

    /// The program's declarations of global flags, and then those of the client.
    pub fn all_usages(&self) -> impl Iterator<Item = &'static Usage> {
        self.usages.iter().chain(CLIENT.usages)
    }

    /// `path` is a command with its subcommands, such as `snapshot save`.
    pub fn usage_of(&self, path: &str) -> Option<&'static Usage> {
        self.all_usages().find(|usage| usage.covers(path))
    }

    /// Returns the complete command tree, with its help laid out.
    pub fn apply(&self, root: Command) -> Command {
        let root = crate::flags::whole(root);
        let program = root.get_name().to_owned();
        let heading = *root.get_styles().get_header();
        let template = format!(
            "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{}{heading}Options:{heading:#}\n{{options}}\n\n\
             Run `{program} COMMAND --help` for the flags of a command, and `{program} options` for\n\
             the flags that all client commands accept.",
            self.command_list(&root)
        );
        root.help_template(template).mut_args(wrap_help).mut_subcommands(|command| {
            let path = command.get_name().to_owned();
            self.add_examples(&program, self.format_flags(command, &path))
        })
    }

    /// If `error` is a help text, returns it in this layout. Other errors get a fitting tip.
    pub(crate) fn format_help(
        &self,
        error: Error,
        root: fn() -> Command,
        words: &[OsString],
    ) -> Error {
        let kind = error.kind();
        if matches!(
            kind,
            ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand | ErrorKind::ValueValidation
        ) {
            let root = crate::flags::whole(root());
            return tips::improve(self.without_unused_tip(error, &root, words), &root, words);
        }
        if !matches!(
            kind,
            ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
        ) {
            return error;
        }
        let help = self.apply(root()).try_get_matches_from(words).err();
        help.filter(|help| help.kind() == kind).unwrap_or(error)
    }

    /// clap suggests `--namespace` for `--name`, also to a command that would not use it.
    fn without_unused_tip(&self, mut error: Error, root: &Command, words: &[OsString]) -> Error {
        let Some(ContextValue::String(tip)) = error.get(ContextKind::SuggestedArg) else {
            return error;
        };
        let flag = tip.trim_start_matches('-');
        let (command, names) = tips::reached(root, words);
        let is_global =
            root.get_arguments().any(|arg| arg.is_global_set() && arg.get_long() == Some(flag));
        if is_global && !self.uses(command, &names.join(" "), flag) {
            error.remove(ContextKind::SuggestedArg);
            error.insert(
                ContextKind::Usage,
                ContextValue::StyledStr(command.clone().render_usage()),
            );
        }
        error
    }

    /// True if the command, or one of its subcommands, uses this global flag.
    fn uses(&self, command: &Command, path: &str, flag: &str) -> bool {
        let is_used_below = |subcommand: &Command| {
            self.uses(subcommand, format!("{path} {}", subcommand.get_name()).trim_start(), flag)
        };
        self.usage_of(path).is_some_and(|usage| usage.uses(flag))
            || command.get_subcommands().any(is_used_below)
    }

    /// Wraps all descriptions, and hides the client flags or moves them under their own heading.
    fn format_flags(&self, mut command: Command, path: &str) -> Command {
        if let Some(about) = command.get_about().map(|about| wrap(&about.to_string())) {
            command = command.about(about);
        }
        let listed = ["kubeconfig", "context", "namespace"];
        let listed = listed.map(|flag| (flag, self.uses(&command, path, flag)));
        command
            .mut_args(|arg| match listed.iter().find(|(flag, _)| arg.get_id() == *flag) {
                Some((_, is_used)) if arg.is_global_set() => {
                    wrap_help(arg).help_heading("Client options").hide(!is_used)
                }
                _ => wrap_help(arg),
            })
            .mut_subcommands(|subcommand| {
                let path = format!("{path} {}", subcommand.get_name());
                self.format_flags(subcommand, &path)
            })
    }

    fn command_list(&self, root: &Command) -> String {
        let (heading, literal) = (root.get_styles().get_header(), root.get_styles().get_literal());
        let mut list = String::new();
        for (title, names) in self.groups.iter().chain(CLIENT.groups) {
            list += &format!("{heading}{title}:{heading:#}\n");
            // `proxy` is a client command only under the name kubectl.
            for name in names.iter().filter(|name| self.group_of(name) == Some(*title)) {
                if let Some(about) = root.find_subcommand(name).and_then(Command::get_about) {
                    list += &format!("  {literal}{name:15}{literal:#} {about}\n");
                }
            }
            list.push('\n');
        }
        list
    }

    fn add_examples(&self, program: &str, command: Command) -> Command {
        let examples: Vec<String> = self
            .all_examples()
            .filter(|(name, ..)| *name == command.get_name())
            .map(|(name, comment, arguments)| {
                format!("  # {comment}\n  {program} {name} {arguments}").trim_end().to_owned()
            })
            .collect();
        if examples.is_empty() {
            return command;
        }
        let heading = *command.get_styles().get_header();
        command.after_help(format!("{heading}Examples:{heading:#}\n{}", examples.join("\n\n")))
    }
}

fn wrap_help(arg: Arg) -> Arg {
    match arg.get_help().map(|help| wrap(&help.to_string())) {
        Some(help) => arg.help(help).next_line_help(true),
        None => arg,
    }
}

/// Breaks lines at spaces. A word that is longer than a line stays whole.
fn wrap(text: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + 1 + word.len() <= TEXT_WIDTH_COLUMNS => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_break_between_words() {
        let (fits, too_long) = ("x".repeat(TEXT_WIDTH_COLUMNS - 2), "y".repeat(200));
        assert_eq!(wrap(&format!("a {fits} b")), format!("a {fits}\nb"));
        assert_eq!(wrap(&format!("a {too_long} b c")), format!("a\n{too_long}\nb c"));
    }
}
