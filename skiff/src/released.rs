//! The commands, flags and configuration keys of every release in `tests/releases/` must keep working.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::{Arg, Command, CommandFactory};

use crate::command::Cli;
use crate::config::ServerArgs;

const CONFIG_KEY: &str = "config key ";

/// The file of this name from every release that has one.
pub fn recorded(name: &str) -> Vec<PathBuf> {
    let releases = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/releases");
    let releases = std::fs::read_dir(releases).expect("releases").flatten();
    let files = releases.map(|release| release.path().join(name));
    let files: Vec<_> = files.filter(|file| file.is_file()).collect();
    assert!(!files.is_empty(), "no release has {name}");
    files
}

/// Adds a line for each command, alias, flag and enumerated value. A flag that takes a value ends in `=`,
/// and has a second line that ends in ` VALUE` if the value may follow a space.
fn describe(command: &Command, path: &str, inherited: &[&Arg], lines: &mut BTreeSet<String>) {
    lines.insert(path.to_owned());
    // The top-level flags apply to every command and are listed once.
    let is_inherited =
        |arg: &Arg| arg.is_global_set() && inherited.iter().any(|top| top.get_id() == arg.get_id());
    let top_level: Vec<_> = command.get_arguments().collect();
    for arg in command.get_arguments().filter(|arg| !is_inherited(arg)) {
        let longs = arg.get_long().into_iter().chain(arg.get_all_aliases().unwrap_or_default());
        let shorts =
            arg.get_short().into_iter().chain(arg.get_all_short_aliases().unwrap_or_default());
        let names = longs.map(|long| format!("--{long}")).chain(shorts.map(|c| format!("-{c}")));
        for name in names.filter(|name| name != "--help" && name != "-h") {
            let arity = arg.get_num_args().unwrap_or_default();
            if arity.min_values() == 0 {
                lines.insert(format!("{path} {name}"));
            }
            if arity.takes_values() {
                lines.insert(format!("{path} {name}="));
                if !arg.is_require_equals_set() {
                    lines.insert(format!("{path} {name} VALUE"));
                }
                let values = arg.get_possible_values();
                lines.extend(values.iter().map(|v| format!("{path} {name}={}", v.get_name())));
            }
        }
    }
    let inherited = if inherited.is_empty() { &top_level } else { inherited };
    for subcommand in command.get_subcommands().filter(|sub| sub.get_name() != "help") {
        describe(subcommand, &format!("{path} {}", subcommand.get_name()), inherited, lines);
        let aliases = subcommand.get_all_aliases();
        lines.extend(aliases.map(|alias| format!("{path} {alias}")));
    }
}

fn is_config_key(key: &str) -> bool {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, format!("{key}: true")).expect("writes");
    let args = ServerArgs { config: Some(file.path().to_owned()), ..ServerArgs::default() };
    // A known key may still need another value.
    args.with_file()
        .map_or_else(|error| format!("{error:#}").contains("value is required"), |_| true)
}

fn current() -> BTreeSet<String> {
    let mut command = Cli::command();
    command.build();
    let mut lines = BTreeSet::new();
    describe(&command, "skiff", &[], &mut lines);
    let flags = lines.iter().filter_map(|line| line.strip_prefix("skiff server --"));
    let keys = flags.filter_map(|flag| flag.split(['=', ' ']).next());
    let keys = keys.filter(|key| *key != "config" && is_config_key(key));
    let keys: Vec<_> = keys.map(|key| format!("{CONFIG_KEY}{key}")).collect();
    lines.extend(keys);
    lines
}

#[test]
fn released_commands_flags_and_config_keys_exist() {
    let current = current();
    if let Some(file) = std::env::var_os("SKIFF_RECORD_COMMANDS") {
        let text: String = current.iter().flat_map(|line| [line, "\n"]).collect();
        std::fs::write(file, text).expect("writes");
    }
    for file in recorded("commands.txt") {
        let released = std::fs::read_to_string(&file).expect("reads");
        assert!(released.contains(CONFIG_KEY) && released.contains("skiff get --output="));
        let removed: Vec<_> = released.lines().filter(|line| !current.contains(*line)).collect();
        assert!(removed.is_empty(), "removed since {}: {removed:#?}", file.display());
    }
}
