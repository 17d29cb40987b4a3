//! `options`: the flags of every verb, those too that are seldom needed.

use clap::{Args, Command};

use crate::Global;
use crate::out::outln;

#[derive(Debug, Args)]
pub struct Options {}

impl Options {
    pub fn run(self) -> anyhow::Result<i32> {
        outln!("The following options can be passed to any command:\n");
        let command = Global::augment_args(Command::new("options"));
        let mut flags: Vec<_> =
            command.get_arguments().filter(|flag| flag.get_help().is_some()).collect();
        flags.sort_by_key(|flag| flag.get_long());
        for flag in flags {
            let short = flag.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
            let value = if flag.get_action().takes_values() { "=''" } else { "=false" };
            let (long, help) = (flag.get_long().unwrap_or_default(), flag.get_help());
            let help = help.map(ToString::to_string).unwrap_or_default();
            outln!("    {short}--{long}{value}:\n\t{help}\n");
        }
        Ok(0)
    }
}
