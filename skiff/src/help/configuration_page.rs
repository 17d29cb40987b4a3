//! Generates the flag tables of `docs/configuration.md`, and checks that the page has them.

use std::path::Path;

use clap::{Arg, Command, CommandFactory};

use crate::command::Cli;

/// The page is written by hand up to this line.
const MARKER: &str = "<!-- The rest of this page is generated from the flags. To update it: \
    SKIFF_UPDATE_GOLDEN=1 cargo test -p skiff --lib configuration_page -->\n";

fn visible_flags(command: &Command) -> Vec<&Arg> {
    command.get_arguments().filter(|flag| !flag.is_hide_set()).collect()
}

/// The cells for the name, the default and the description.
fn cells(flag: &Arg) -> String {
    let mut name = format!("--{}", flag.get_long().expect("a long name"));
    if flag.get_action().takes_values() {
        name = format!("{name} {}", flag.get_value_names().expect("a value name")[0]);
    }
    let help = flag.get_help().expect("a description").to_string().replace('|', "\\|");
    let split = help.strip_suffix(']').and_then(|help| help.rsplit_once(" [default: "));
    let (description, default) = split.unwrap_or((help.as_str(), ""));
    let default = match default {
        _ if flag.is_required_set() => "required".to_owned(),
        text if text.is_empty() || text.contains(' ') => text.to_owned(),
        value => format!("`{value}`"),
    };
    format!("| `{name}` | {default} | {description}. |")
}

fn tables() -> String {
    let root = Cli::command();
    let flags_of = |name: &str| visible_flags(root.find_subcommand(name).expect("a command"));
    let (server, agent) = (flags_of("server"), flags_of("agent"));
    let heading = |flag: &Arg| {
        let heading = flag.get_help_heading().map(str::to_owned);
        heading.unwrap_or_else(|| panic!("give {} a help heading", flag.get_id()))
    };
    let mut headings = Vec::new();
    for heading in server.iter().copied().map(heading) {
        if !headings.contains(&heading) {
            headings.push(heading);
        }
    }

    let mut text = String::from(
        "\n## Server flags\n\nThe Agent column shows whether `skiff agent` has the flag too.\n",
    );
    for title in headings {
        text += &format!("\n### {title}\n\n");
        text += "| Flag | Default | Description | Agent |\n|---|---|---|---|\n";
        for flag in server.iter().filter(|flag| heading(flag) == title) {
            let on_agent = match agent.iter().find(|other| other.get_id() == flag.get_id()) {
                Some(other) if cells(other) == cells(flag) => "yes",
                Some(_) => "[differs](#agent-flags)",
                None => "no",
            };
            text += &format!("{} {on_agent} |\n", cells(flag));
        }
    }

    text += "\n## Agent flags\n\n`skiff agent` has the flags marked \"yes\" above, and these:\n\n";
    text += "| Flag | Default | Description |\n|---|---|---|\n";
    for row in agent.iter().copied().map(cells) {
        if !server.iter().any(|flag| cells(flag) == row) {
            text += &format!("{row}\n");
        }
    }
    text
}

#[test]
fn the_page_matches_the_flags() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/configuration.md");
    let page = std::fs::read_to_string(&path).expect("read docs/configuration.md");
    let (introduction, found) = page.split_once(MARKER).expect("the marker line");
    let expected = tables();
    if std::env::var_os("SKIFF_UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, [introduction, MARKER, &expected].concat()).expect("write the page");
        return;
    }
    assert!(
        found == expected,
        "docs/configuration.md is stale: run this test with SKIFF_UPDATE_GOLDEN=1 to rewrite it"
    );
}
