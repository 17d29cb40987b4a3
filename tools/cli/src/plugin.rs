//! Programs on the PATH that are called `kubectl-NAME` are verbs, too.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::Subcommand;
use clap::error::{ContextKind, ErrorKind};

use crate::help::Layout;
use crate::out::{errln, outln};
use crate::verbs::completion;
use crate::{CommandLine, flags, platform, program};

const PREFIX: &str = "kubectl-";

#[derive(Debug, Subcommand)]
pub enum Plugin {
    /// List the kubectl-* programs on the PATH
    List {
        /// Print file names instead of full paths
        #[arg(long)]
        name_only: bool,
    },
}

impl Plugin {
    pub fn run(self) -> anyhow::Result<i32> {
        let Self::List { name_only } = self;
        let plugins: Vec<PathBuf> = folders().iter().flat_map(|folder| within(folder)).collect();
        if plugins.is_empty() {
            anyhow::bail!("unable to find any kubectl plugins in your PATH");
        }
        outln!("The following compatible plugins are available:\n");
        let mut shadowed = 0;
        for (at, path) in plugins.iter().enumerate() {
            let name = path.file_name().unwrap_or_default();
            match name_only {
                true => outln!("{}", name.display()),
                false => outln!("{}", path.display()),
            }
            if let Some(first) = plugins[..at].iter().find(|one| one.file_name() == Some(name)) {
                let (path, first) = (path.display(), first.display());
                errln!("  - warning: {path} is overshadowed by a similarly named plugin: {first}");
                shadowed += 1;
            }
        }
        match shadowed {
            0 => Ok(0),
            1 => anyhow::bail!("one plugin warning was found"),
            many => anyhow::bail!("{many} plugin warnings were found"),
        }
    }
}

fn folders() -> Vec<PathBuf> {
    std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).collect()
}

fn within(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let paths = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX));
    let mut paths: Vec<PathBuf> =
        paths.map(|entry| entry.path()).filter(|path| platform::is_program(path)).collect();
    paths.sort();
    paths
}

/// The command line. What is no verb goes to the plugin of that name, if there is one.
pub fn parse<C: clap::Parser>(layout: &Layout) -> (C, CommandLine) {
    completion::remember(C::command, *layout);
    let words: Vec<OsString> = std::env::args_os().collect();
    try_parse(layout, &words).unwrap_or_else(|error| {
        if error.kind() == ErrorKind::InvalidSubcommand {
            let words = words.get(1..).unwrap_or_default();
            if let Some((path, rest)) = find(words, &folders()) {
                // It comes back only when the program cannot be started.
                let failed = platform::exec(Command::new(&path).args(&words[rest..]));
                errln!("error: run {}: {failed}", path.display());
                std::process::exit(1);
            }
        }
        // Scripts know kubectl's exit code for a wrong command line, and its words for no verb.
        if program() == "kubectl" && error.use_stderr() {
            match error.get(ContextKind::InvalidSubcommand) {
                Some(verb) => errln!("error: unknown command \"{verb}\" for \"kubectl\""),
                None => errln!("{}", error.to_string().trim_end()),
            }
            std::process::exit(1);
        }
        error.exit()
    })
}

/// Like [`parse`], without plugins. A request for help is an error with its text.
pub fn try_parse<C: clap::Parser>(
    layout: &Layout,
    words: &[OsString],
) -> Result<(C, CommandLine), clap::Error> {
    match flags::read(words) {
        Ok((parsed, matches)) => Ok((parsed, CommandLine::new(C::command, layout, matches))),
        Err(error) => Err(layout.format_help(error, C::command, words)),
    }
}

/// `a b c` is `kubectl-a-b-c`, or `kubectl-a-b` with the argument `c`; and where its arguments begin.
fn find(words: &[OsString], folders: &[PathBuf]) -> Option<(PathBuf, usize)> {
    let names: Vec<String> = words
        .iter()
        .map_while(|word| {
            word.to_str()
                .filter(|word| !word.starts_with('-') && !word.contains(std::path::is_separator))
        })
        .map(|word| word.replace('-', "_"))
        .collect();
    (1..=names.len()).rev().find_map(|count| {
        let name = format!("{PREFIX}{}", names[..count].join("-"));
        let path = folders.iter().find_map(|folder| platform::find_program(folder, &name));
        Some((path?, count))
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn the_longest_name_counts() {
        let dir = tempfile::tempdir().expect("a folder");
        for (name, mode) in [("kubectl-a", 0o755), ("kubectl-a-b_c", 0o755), ("kubectl-x", 0o644)] {
            let path = dir.path().join(name);
            std::fs::write(&path, "").expect("writes");
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).expect("a mode");
        }
        let found = |text: &str| {
            let words: Vec<OsString> = text.split(' ').map(OsString::from).collect();
            let found = find(&words, &[dir.path().to_owned()]);
            found.map(|(path, rest)| (path.file_name().expect("a name").to_owned(), rest))
        };
        assert_eq!(found("a b-c d"), Some(("kubectl-a-b_c".into(), 2)));
        assert_eq!(found("a --b"), Some(("kubectl-a".into(), 1)));
        assert_eq!(found("x"), None, "no program");
        assert_eq!(found("../a"), None);
        assert_eq!(within(dir.path()).len(), 2);
    }
}
