//! Embeds the files that `build.sh` has written to `dist`. Without them, the list is empty.

use std::error::Error;
use std::path::Path;
use std::{env, fs};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=dist");
    let dist = Path::new(&env::var("CARGO_MANIFEST_DIR")?).join("dist");
    let mut entries = Vec::new();
    for entry in fs::read_dir(dist).into_iter().flatten() {
        let entry = entry?;
        if let Some(name) = entry.file_name().to_string_lossy().strip_suffix(".gz") {
            entries.push(format!("({name:?}, include_bytes!({:?})),", entry.path()));
        }
    }
    entries.sort();
    let list = format!("&[{}]", entries.concat());
    Ok(fs::write(Path::new(&env::var("OUT_DIR")?).join("assets.rs"), list)?)
}
