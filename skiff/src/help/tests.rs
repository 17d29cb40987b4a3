use clap::error::ErrorKind;
use clap::{Command, CommandFactory, Parser};
use skiff_cli::Kubectl;
use skiff_cli::help::Layout;

use super::LAYOUT;
use crate::command::Cli;

fn visible_subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|subcommand| !subcommand.is_hide_set())
}

fn help(arguments: &[&str]) -> String {
    let line = ["skiff"].iter().chain(arguments);
    let error = LAYOUT.apply(Cli::command()).try_get_matches_from(line).expect_err("help");
    assert_eq!(error.kind(), ErrorKind::DisplayHelp);
    error.to_string()
}

#[test]
fn every_visible_command_and_flag_has_a_description() {
    fn collect(command: &Command, path: &str, missing: &mut Vec<String>) {
        if command.get_about().is_none() {
            missing.push(path.to_owned());
        }
        for arg in command.get_arguments().filter(|arg| !arg.is_hide_set()) {
            let help = arg.get_help().map(ToString::to_string).unwrap_or_default();
            if help.is_empty() || help.starts_with("[default") {
                missing.push(format!("{path} {}", arg.get_id()));
            }
        }
        for subcommand in visible_subcommands(command) {
            collect(subcommand, &format!("{path} {}", subcommand.get_name()), missing);
        }
    }
    let mut missing = Vec::new();
    for mut root in [Cli::command(), Kubectl::command()] {
        root.build();
        collect(&root, root.get_name(), &mut missing);
    }
    assert!(missing.is_empty(), "add a doc comment to: {missing:#?}");
}

#[test]
fn every_command_is_listed_in_exactly_one_group() {
    for (layout, root) in [(LAYOUT, Cli::command()), (Layout::default(), Kubectl::command())] {
        let mut root = layout.apply(root);
        let text = root.render_help().to_string();
        for name in visible_subcommands(&root).map(Command::get_name) {
            assert!(layout.group_of(name).is_some(), "add {name} to a group");
            assert_eq!(text.matches(&format!("\n  {name} ")).count(), 1, "{name} in:\n{text}");
        }
    }
}

/// The flags of some commands are added lazily. A doc comment on their struct would then replace
/// the command's description.
#[test]
fn adding_the_flags_keeps_the_description_of_a_command() {
    let mut built = Cli::command();
    built.build();
    for listed in Cli::command().get_subcommands() {
        let own = built.find_subcommand(listed.get_name()).expect("the same commands");
        assert_eq!(listed.get_about(), own.get_about());
    }
}

#[test]
fn every_example_is_a_valid_command_line() {
    for (command, comment, arguments) in LAYOUT.all_examples() {
        let arguments = arguments.split_whitespace().take_while(|word| !word.starts_with('>'));
        if let Err(error) = Cli::try_parse_from(["skiff", *command].into_iter().chain(arguments)) {
            panic!("{command}: {comment}: {error}");
        }
    }
    assert!(help(&["help", "scale"]).contains("\n  skiff scale deployment/web --replicas 5"));
}

#[test]
fn server_and_agent_accept_client_flags_but_do_not_list_them() {
    assert!(help(&["get", "--help"]).contains("--context <"));
    for command in ["server", "agent"] {
        let text = help(&[command, "--help"]);
        assert!(text.contains("\nDirectories:\n"), "{text}");
        for flag in ["--kubeconfig", "--context", "--namespace"] {
            assert!(!text.contains(flag), "{flag} in:\n{text}");
            Cli::try_parse_from(["skiff", command, "--server", "https://a:6443", flag, "x"])
                .expect(flag);
        }
    }
}

#[test]
fn the_version_flag_prints_the_version() {
    let result = LAYOUT.apply(Cli::command()).try_get_matches_from(["skiff", "--version"]);
    let output = result.expect_err("the version").to_string();
    assert_eq!(output, format!("skiff {}\n", env!("CARGO_PKG_VERSION")));
}

#[test]
fn common_slips_get_a_fitting_tip() {
    for (line, tip) in [
        ("gte pods", "a similar subcommand exists: 'get'"),
        ("create cluster", "cluster create'"),
        ("cluster create --workers 2", "use '--agents N'"),
        ("cluster shell dev server-1", "use '--name dev'"),
        ("cluster nodes dev", "use '--name dev'"),
        ("apply web.yaml", "use '-f web.yaml'"),
    ] {
        let words: Vec<_> = ["skiff"].into_iter().chain(line.split(' ')).map(Into::into).collect();
        let error = skiff_cli::try_parse::<Cli>(&LAYOUT, &words).expect_err(line).to_string();
        assert!(error.contains(tip) && error.matches("tip:").count() == 1, "{line}: {error}");
    }
}

#[test]
fn related_commands_accept_the_same_verbs_and_json() {
    for line in [
        "snapshot create",
        "snapshot verify a",
        "snapshot rm a",
        "backup save a",
        "backup status a",
        "backup remove a",
        "token ls -o json",
        "token remove a",
        "member delete a",
        "member list -o json",
        "image delete a",
        "cluster rm a",
        "status -o json",
        "check -o json",
        "check --rootless -o json",
        "volume trash -o json",
        "snapshot list -o json",
        "cert list -o json",
        "secrets-encrypt status -o json",
    ] {
        Cli::try_parse_from(["skiff"].into_iter().chain(line.split(' '))).expect(line);
    }
}

#[test]
fn cleanup_accepts_the_flags_of_a_server_but_lists_few() {
    let text = help(&["cleanup", "--help"]);
    assert!(text.contains("--data-dir <") && !text.contains("--cluster-cidr"), "{text}");
    Cli::try_parse_from(["skiff", "cleanup", "--cluster-cidr", "10.1.0.0/16"]).expect("parses");
}
