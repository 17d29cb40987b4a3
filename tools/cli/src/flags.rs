//! Flags as Go's programs take them, which scripts for kubectl rely on: `--all=false`, a value that
//! begins with a dash, of a flag that stands twice the last one, and flags before the word that they
//! belong to: `create -n shop secret`. A text that is empty is one that was not given.

use std::any::TypeId;
use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Arg, ArgAction, ArgMatches, Command, Error, Parser, Subcommand};

use crate::Verb;

/// Reads a command line: as `clap` has it, or else as Go's programs would.
pub fn read<C: Parser>(words: &[OsString]) -> Result<(C, ArgMatches), Error> {
    let convert = |found: ArgMatches| Ok::<_, Error>((C::from_arg_matches(&found)?, found));
    let words = &without_empty(C::command, words);
    let alone = alone(&C::command(), words);
    let verb = alone.iter().flat_map(Command::get_subcommands).next().map(Command::get_name);
    let joined = verb.filter(|_| crate::program() != "kubectl");
    let joined = joined.and_then(|verb| crate::spaced_values::join(verb, words));
    if let Some(Ok(read)) = joined.map(|words| read(&words)) {
        return Ok(read);
    }
    let alone = alone.and_then(|verb| verb.try_get_matches_from(words).ok());
    if let Some(read) = alone.and_then(|found| convert(found).ok()) {
        return Ok(read);
    }
    let strict = C::command().try_get_matches_from(words);
    let strict =
        strict.and_then(|found| convert(found).map_err(|error| error.format(&mut C::command())));
    strict.or_else(|refused| {
        if !refused.use_stderr() {
            // What somebody asked for: help.
            return Err(refused);
        }
        let command = lenient(whole(C::command()));
        let words = names_first(&command, words);
        let matches = command.try_get_matches_from(words);
        let read = matches.and_then(convert);
        // Of two refusals the first names flags as the help does.
        read.map_err(|error| if error.use_stderr() { refused } else { error })
    })
}

/// The words without flags whose text is empty, as it is when a variable of the shell is not set:
/// `delete pods -l "$UNSET"` names no pod. It must not select all.
fn without_empty(command: fn() -> Command, words: &[OsString]) -> Vec<OsString> {
    let ends_blank = |word: &str| word.chars().last().is_none_or(|c| c == '=' || is_filler(c));
    if !words.iter().filter_map(|word| word.to_str()).any(ends_blank) {
        return words.to_vec();
    }
    let command = whole(command());
    let (mut levels, mut is_named) = (vec![&command], false);
    let mut left = words.iter();
    let mut kept: Vec<OsString> = left.next().into_iter().cloned().collect();
    while let Some(word) = left.next() {
        let text = word.to_str().unwrap_or_default();
        let Some((arg, switches, joined)) = with_value(&levels, text) else {
            kept.push(word.clone());
            match levels.last().and_then(|level| level.find_subcommand(text)) {
                _ if text == "--" => break,
                Some(below) if !is_named => levels.push(below),
                _ => is_named |= !text.starts_with('-'),
            }
            continue;
        };
        let next = if joined.is_none() { left.next() } else { None };
        if !joined.or(next.and_then(|next| next.to_str())).is_some_and(|text| is_unset(arg, text)) {
            kept.extend([word].into_iter().chain(next).cloned());
        } else if !switches.is_empty() {
            kept.push(format!("-{switches}").into());
        }
    }
    // For `config` an empty text is what is to be written, and `__complete` is to fill it.
    match levels.get(1).map(|verb| verb.get_name()) {
        Some(verb) if Verb::has_subcommand(verb) && !matches!(verb, "config" | "__complete") => {
            kept.into_iter().chain(left.cloned()).collect()
        }
        _ => words.to_vec(),
    }
}

/// The flag of this word that takes a value, the switches before it (`A` of `-Al`), and the value
/// if the word holds it.
fn with_value<'a, 'w>(
    levels: &[&'a Command],
    word: &'w str,
) -> Option<(&'a Arg, &'w str, Option<&'w str>)> {
    let all = || levels.iter().rev().flat_map(|level| level.get_arguments());
    if let Some(long) = word.strip_prefix("--") {
        let (long, value) = long.split_once('=').map_or((long, None), |(a, b)| (a, Some(b)));
        let arg = all().find(|arg| arg.get_long() == Some(long))?;
        return takes_value(arg).then_some((arg, "", value));
    }
    let shorts = word.strip_prefix('-')?;
    for (at, short) in shorts.char_indices() {
        let arg = all().find(|arg| arg.get_short() == Some(short))?;
        if takes_value(arg) {
            let value = Some(&shorts[at + short.len_utf8()..]).filter(|value| !value.is_empty());
            let value = value.map(|value| value.strip_prefix('=').unwrap_or(value));
            return Some((arg, &shorts[..at], value));
        }
    }
    None
}

/// An empty number stays a fault, and so does an empty text in place of a default.
fn is_unset(arg: &Arg, value: &str) -> bool {
    match arg.get_long().unwrap_or_default() {
        "selector" | "field-selector" => value.chars().all(is_filler),
        "filename" => value.is_empty(),
        // It is the name of the core group.
        "api-group" => false,
        _ => {
            let kind = arg.get_value_parser().type_id();
            value.is_empty()
                && (kind == TypeId::of::<String>() || kind == TypeId::of::<PathBuf>())
                && matches!(arg.get_action(), ArgAction::Set)
                && arg.get_default_values().is_empty()
        }
    }
}

/// What is left of the selector `"$A, $B"`.
fn is_filler(c: char) -> bool {
    c == ',' || c.is_whitespace()
}

/// The command with no other verb than the one that is called. Each verb is given a copy of the flags
/// that stand before all of them, and to copy them for eighty verbs takes longer than a request. What
/// goes wrong here is told by the whole command, which knows all verbs.
fn alone(command: &Command, words: &[OsString]) -> Option<Command> {
    let mut left = words.iter().skip(1);
    let verb = loop {
        let word = left.next()?.to_str()?;
        if !word.starts_with('-') {
            break command.find_subcommand(word)?;
        }
        if takes_next(&[command], word) {
            left.next();
        }
    };
    Some(Command::default().args(command.get_arguments()).subcommand(verb))
}

/// With the flags of all verbs, which are put together only when they are needed.
pub fn whole(mut command: Command) -> Command {
    command.build();
    command
}

fn lenient(command: Command) -> Command {
    let command = command.args_override_self(true).mut_args(|arg| match arg.get_action() {
        ArgAction::SetTrue => {
            let is_set = !arg.get_default_values().is_empty();
            let arg = arg.action(ArgAction::Set).value_parser(truth).num_args(0..=1);
            let arg = arg.require_equals(true).default_missing_value("true");
            if is_set { arg } else { arg.default_value("false") }
        }
        ArgAction::Set | ArgAction::Append if !arg.is_positional() => arg.allow_hyphen_values(true),
        _ => arg,
    });
    command.mut_subcommands(lenient)
}

/// The words that name what to do go before all flags, since the last of them takes every flag:
/// `create --dry-run=client deployment web` makes nothing.
fn names_first(command: &Command, words: &[OsString]) -> Vec<OsString> {
    let mut levels = vec![command];
    let (mut names, mut flags) = (Vec::new(), Vec::new());
    let mut left = words.iter().peekable();
    names.extend(left.next().cloned());
    while let Some(word) = left.peek().and_then(|word| word.to_str()).filter(|word| *word != "--") {
        if word.starts_with('-') {
            let has_value = takes_next(&levels, word);
            flags.extend(left.next().cloned());
            flags.extend(left.next_if(|_| has_value).cloned());
        } else if let Some(below) = levels.last().and_then(|level| level.find_subcommand(word)) {
            levels.push(below);
            names.extend(left.next().cloned());
        } else {
            break;
        }
    }
    names.into_iter().chain(flags).chain(left.cloned()).collect()
}

/// Whether the word after this flag is its value.
fn takes_next(levels: &[&Command], flag: &str) -> bool {
    let mut all = levels.iter().flat_map(|level| level.get_arguments());
    let found = all.find(|arg| match flag.strip_prefix("--") {
        Some(long) => arg.get_long() == Some(long),
        None => {
            arg.get_short().is_some_and(|short| flag.strip_prefix('-') == Some(&*short.to_string()))
        }
    });
    found.is_some_and(takes_value)
}

fn takes_value(arg: &Arg) -> bool {
    matches!(arg.get_action(), ArgAction::Set | ArgAction::Append) && !arg.is_require_equals_set()
}

/// Go's `strconv.ParseBool`.
pub(crate) fn truth(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err("must be true or false".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;
    use clap::error::ErrorKind;

    use super::*;
    use crate::{Kubectl, KubectlVerb, Verb};

    fn read(line: &str) -> Result<Kubectl, String> {
        let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        super::read(&words).map(|(read, _)| read).map_err(|error| error.to_string())
    }

    #[test]
    fn flags_as_go_reads_them() {
        for line in [
            "kubectl get pods --all-namespaces=false --watch=T -n a -n b",
            "kubectl delete pod web --force=true --now=0 --ignore-not-found=true",
            "kubectl scale deployment/web --replicas 2 --replicas 3",
            "kubectl drain n1 --ignore-daemonsets=true --delete-emptydir-data=true",
            "kubectl logs web --tail -1 --follow=false",
        ] {
            read(line).expect(line);
        }
        let found = read("kubectl get pods -n a --watch=false --namespace=b").expect("reads");
        assert_eq!(found.global.namespace.as_deref(), Some("b"));
        assert!(matches!(found.verb, KubectlVerb::Same(verb) if matches!(*verb, Verb::Get(_))));
        let fault = read("kubectl get pods --nonsense=true").expect_err("no such flag");
        assert!(fault.contains("--nonsense"), "{fault}");
        let fault = read("kubectl get pods --watch=maybe").expect_err("no truth");
        assert!(fault.contains("--watch"), "{fault}");
    }

    #[test]
    fn an_empty_text_is_none() {
        let left = |line: &str| {
            let words: Vec<OsString> =
                line.split(' ').map(|word| word.replace("''", "").into()).collect();
            let words = without_empty(Kubectl::command, &words);
            words.join(" ".as_ref()).to_string_lossy().into_owned()
        };
        for (line, expected) in [
            ("k delete cm -l ''", "k delete cm"),
            ("k delete cm -l= --field-selector= --selector ,", "k delete cm"),
            ("k delete cm -Al '' -f '' -k ''", "k delete cm -A"),
            ("k -n '' --context= --kubeconfig '' drain -l ''", "k drain"),
            ("k set image deploy -l '' a=", "k set image deploy a="),
            ("k exec p -c '' -- sh -c ''", "k exec p -- sh -c "),
        ] {
            assert_eq!(left(line), expected);
        }
        for line in [
            "k delete cm '' --dry-run= --timeout ''",
            "k delete cm -l a=",
            "k scale deploy/a --replicas 1 --current-replicas=",
            "k create role r --resource-name ''",
            "k set env deploy/a -c '' A=",
            "k api-resources --api-group=",
            "k config set-context --current --namespace=",
            "k __complete get -n ''",
        ] {
            assert_eq!(left(line), line.replace("''", ""));
        }
    }

    #[test]
    fn flags_may_stand_before_the_word_that_takes_them() {
        let found = read("kubectl create -n shop rolebinding r --clusterrole view --user jane");
        assert_eq!(found.expect("reads").global.namespace.as_deref(), Some("shop"));
        for line in [
            "kubectl create --dry-run=client -o yaml deployment web --image web:1",
            "kubectl --context c create secret -n shop generic s --from-literal a=b",
            "kubectl apply -n shop view-last-applied deployment/web",
            "kubectl create -n shop -f web.yaml",
        ] {
            read(line).expect(line);
        }
        let words: Vec<OsString> = ["k", "create", "--dry-run=client", "-n", "secret", "job", "a"]
            .map(OsString::from)
            .into();
        assert_eq!(
            names_first(&lenient(whole(Kubectl::command())), &words),
            ["k", "create", "job", "--dry-run=client", "-n", "secret", "a"]
        );
        // The program of a container may follow its pod's name as it is.
        read("kubectl run -it --rm --restart=Never busybox --image=busybox sh").expect("reads");
        read("kubectl run web --image=busybox --command -- sh -c true").expect("reads");
    }

    #[test]
    fn every_switch_may_be_told_its_truth() {
        fn check(command: &Command) {
            let is_switch = |arg: &&clap::Arg| {
                !arg.is_positional()
                    && arg.get_default_values().first().is_some_and(|v| v == "false")
            };
            for flag in command.get_arguments().filter(is_switch) {
                let told = format!("--{}=true", flag.get_long().expect("a long name"));
                let found = command.clone().try_get_matches_from([command.get_name(), &told]);
                // Other words may be missing.
                let fault = found.map_err(|error| error.kind());
                let good = matches!(
                    fault,
                    Ok(_) | Err(ErrorKind::MissingRequiredArgument | ErrorKind::MissingSubcommand)
                );
                assert!(good, "{} {told}: {fault:?}", command.get_name());
            }
            command.get_subcommands().for_each(check);
        }
        check(&lenient(whole(Kubectl::command())));
    }

    #[test]
    fn help_says_of_a_verb_what_the_list_of_verbs_says() {
        fn check(listed: &Command, own: &Command) {
            let about = |command: &Command| command.get_about().map(ToString::to_string);
            assert_eq!(about(listed), about(own), "{}", own.get_name());
            for below in listed.get_subcommands() {
                check(below, own.find_subcommand(below.get_name()).expect("the same verbs"));
            }
        }
        check(&Kubectl::command(), &whole(Kubectl::command()));
    }
}
