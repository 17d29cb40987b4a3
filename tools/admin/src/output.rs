//! The flag `-o json` of the commands that list or report.

use clap::{Args, ValueEnum};
use serde_json::{Value, json};
use skiff_cli::out::print;

#[derive(Debug, Clone, Copy, ValueEnum)]
pub enum Format {
    Json,
}

#[derive(Debug, Clone, Copy, Default, Args)]
pub struct OutputArgs {
    /// Output format
    #[arg(short, long, value_name = "FORMAT")]
    output: Option<Format>,
}

impl OutputArgs {
    pub fn is_json(self) -> bool {
        self.output.is_some()
    }
}

pub fn print_json(value: &Value) {
    print(format_args!("{value:#}\n"));
}

/// An empty list is printed too, so that a script can always parse the output.
pub fn print_items(items: impl IntoIterator<Item = Value>) {
    print_json(&json!({"items": Vec::from_iter(items)}));
}
