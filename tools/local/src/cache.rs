//! `skiff cluster cache`: shows and prunes the image cache.

use std::path::Path;

use anyhow::Context;
use clap::Subcommand;
use serde_json::json;
use skiff_admin::image::{Format, format_bytes};
use skiff_cli::out::print;
use skiff_layer::cache::{Cache, Entry, Kind, excess};
use skiff_proto::Quantity;

#[derive(Debug, Subcommand)]
pub enum Args {
    /// Show the size and the limit of the image cache
    Show {
        /// Output format
        #[arg(short, long, value_name = "FORMAT")]
        output: Option<Format>,
    },
    /// Delete the archives of earlier releases, and what exceeds the size limit
    Prune {
        /// Delete everything. Clusters keep their images
        #[arg(long)]
        all: bool,
        /// Set the size limit, such as 500Mi or 20Gi. It also applies from now on
        #[arg(long, value_name = "SIZE", value_parser = parse_size)]
        max_size: Option<u64>,
    },
}

fn parse_size(text: &str) -> Result<u64, &'static str> {
    let quantity = Quantity::parse(text.strip_suffix('B').unwrap_or(text));
    // `500m` is half a byte.
    let quantity = quantity.filter(|quantity| quantity.nanos() % 1_000_000_000 == 0);
    let bytes = quantity.and_then(|quantity| u64::try_from(quantity.value()).ok());
    bytes.filter(|_| !text.ends_with('m')).ok_or("expected a size such as 500Mi or 20Gi")
}

pub fn run(args: Args, cache_dir: &Path) -> anyhow::Result<()> {
    let cache = Cache::new(cache_dir);
    let entries = cache.entries().with_context(|| format!("read {}", cache_dir.display()))?;
    let (archives, current): (Vec<_>, Vec<_>) =
        entries.iter().cloned().partition(|entry| entry.kind == Kind::Archive);
    match args {
        Args::Show { output } => {
            let count = |kind| current.iter().filter(|entry| entry.kind == kind).count();
            let (size, limit, old) = (total(&entries), cache.max_bytes(), total(&archives));
            let shared = total(current.iter().filter(|entry| entry.is_linked));
            if output.is_some() {
                let summary = json!({"directory": cache_dir.to_string_lossy(), "sizeBytes": size,
                    "maxSizeBytes": limit, "sharedBytes": shared, "oldArchiveBytes": old,
                    "blobs": count(Kind::Blob), "names": count(Kind::Name)});
                print(format_args!("{summary:#}\n"));
                return Ok(());
            }
            let rows = [
                ("Directory:", cache_dir.display().to_string()),
                ("Size:", format_bytes(size)),
                ("Limit:", format_bytes(limit)),
                ("Shared with clusters:", format_bytes(shared)),
                ("Old archives:", format_bytes(old)),
                ("Blobs:", count(Kind::Blob).to_string()),
                ("Image names:", count(Kind::Name).to_string()),
            ];
            rows.iter().for_each(|(key, value)| print(format_args!("{key:<23}{value}\n")));
        }
        Args::Prune { all, max_size } => {
            if let Some(bytes) = max_size {
                cache.set_max_bytes(bytes).context("save the size limit")?;
                print(format_args!("the limit is now {}\n", format_bytes(bytes)));
            }
            let unwanted = if all { &current[..] } else { excess(&current, cache.max_bytes()) };
            for Entry { path, .. } in archives.iter().chain(unwanted) {
                skiff_host::file::remove(path)
                    .with_context(|| format!("delete {}", path.display()))?;
            }
            let deleted = format_bytes(total(archives.iter().chain(unwanted)));
            match total(unwanted.iter().filter(|entry| entry.is_linked)) {
                0 => print(format_args!("deleted {deleted}\n")),
                shared => print(format_args!(
                    "deleted {deleted}, of which clusters still use {}\n",
                    format_bytes(shared)
                )),
            }
        }
    }
    Ok(())
}

fn total<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> u64 {
    entries.into_iter().map(|entry| entry.size_bytes).sum()
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_size_is_a_whole_number_of_bytes() {
        let sizes = ["0", "2Gi", "1.5GiB", "5GB", "500m", "2000m", "-1", "big"];
        let expected = [0, 2 << 30, 3 << 29, 5_000_000_000].map(Some);
        assert_eq!(
            sizes.map(|size| super::parse_size(size).ok()),
            [expected, [None; 4]].concat()[..]
        );
    }
}
