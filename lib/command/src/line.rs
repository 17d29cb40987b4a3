//! A command line for a POSIX shell.

use std::fmt;

use crate::flags::{Flags, quote};

/// A command or a pipeline. Only the program's own constant text is added without quoting.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct Command {
    /// The commands before the last operator, and that operator.
    before: Option<(Box<Command>, &'static str)>,
    program: &'static str,
    arguments: Flags,
}

impl Command {
    /// A program without a target, such as `printf`.
    pub fn new(program: &'static str) -> Self {
        Self { before: None, program, arguments: Flags::default() }
    }

    /// Adds constant words, such as `rollout undo` or `--force`.
    pub fn words(mut self, words: &'static str) -> Self {
        self.arguments.words.push(words.to_owned());
        self
    }

    /// Adds one argument.
    pub fn arg(mut self, word: impl fmt::Display) -> Self {
        self.arguments.words.push(quote(&word.to_string()));
        self
    }

    /// Adds a flag with its value.
    pub fn flag(self, name: &'static str, value: impl fmt::Display) -> Self {
        self.with(&Flags::default().value(name, Some(value.to_string())))
    }

    /// Adds flags, and sets their variables for the last command of the pipeline.
    pub fn with(self, flags: &Flags) -> Self {
        Self { arguments: self.arguments.and(flags), ..self }
    }

    /// Sends the output to `next`. Each command keeps its own target.
    pub fn pipe(self, next: Self) -> Self {
        self.join("|", next)
    }

    /// Runs `next` if this succeeds.
    pub fn and_then(self, next: Self) -> Self {
        self.join("&&", next)
    }

    fn join(self, operator: &'static str, mut next: Self) -> Self {
        let before = match next.before.take() {
            Some((between, last)) => (Box::new(self.join(operator, *between)), last),
            None => (Box::new(self), operator),
        };
        Self { before: Some(before), ..next }
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some((before, operator)) = &self.before {
            write!(f, "{before} {operator} ")?;
        }
        for variable in &self.arguments.variables {
            write!(f, "{variable} ")?;
        }
        f.write_str(self.program)?;
        self.arguments.words.iter().try_for_each(|word| write!(f, " {word}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `None` if the command fails.
    fn run(shell: &str, command: &Command, variables: &[(&str, &str)]) -> Option<String> {
        let mut shell = std::process::Command::new(shell);
        shell.args(["-c", &command.to_string()]).envs(variables.iter().copied());
        let output = shell.output().expect("the shell starts");
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
    }

    fn echo() -> Command {
        Command::new("printf").arg("[%s]")
    }

    #[test]
    fn an_argument_stays_one_word() {
        for word in ["", "a b", "it's", "$(id)", "`id`", "a;b", "*", "~", "=a", "#", "\\n", "ü\""]
        {
            assert_eq!(run("sh", &echo().arg(word), &[]), Some(format!("[{word}]")));
        }
    }

    #[test]
    fn control_characters_are_escaped() {
        let word = "a\nb'\u{1b}[2J\u{9b}\n";
        let command = echo().arg(word);
        assert!(!command.to_string().contains(char::is_control), "{command}");
        assert_eq!(run("bash", &command, &[]), Some(format!("[{word}]")));
    }

    #[test]
    fn a_value_is_not_taken_for_a_flag() {
        let command = echo().flag("--context", "-a b").flag("--as", "c");
        assert_eq!(run("sh", &command, &[]).as_deref(), Some("[--context=-a b][--as][c]"));
    }

    #[test]
    fn a_variable_belongs_to_its_own_command_in_a_pipeline() {
        let flags = Flags::default().variable("PLACE", Some("a b"));
        let reader = Command::new("sh").words("-c").arg("cat; echo \"$PLACE\"").with(&flags);
        let command = echo().arg("x").pipe(reader.pipe(Command::new("cat")));
        assert_eq!(run("sh", &command, &[]).as_deref(), Some("[x]a b\n"));
    }

    #[test]
    fn a_pipeline_runs_only_after_a_success() {
        let pipeline = || echo().arg("b").pipe(Command::new("cat"));
        assert_eq!(
            run("sh", &echo().arg("a").and_then(pipeline()), &[]).as_deref(),
            Some("[a][b]")
        );
        assert_eq!(run("sh", &Command::new("false").and_then(pipeline()), &[]), None);
    }

    #[test]
    fn a_command_does_not_run_without_its_secret() {
        let command = echo().with(&Flags::default().secret("--token", "TEST_SECRET", true));
        assert_eq!(run("sh", &command, &[]), None);
        let output = run("sh", &command, &[("TEST_SECRET", "a b")]);
        assert_eq!(output.as_deref(), Some("[--token=a b]"));
    }

    #[test]
    fn a_path_is_absolute() {
        let command = echo().with(&Flags::default().path("--dir", Some("backups")));
        let path = std::env::current_dir().expect("a directory").join("backups");
        assert_eq!(run("sh", &command, &[]), Some(format!("[--dir][{}]", path.display())));
    }
}
