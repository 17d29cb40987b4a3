//! Takes an image from Docker or Podman.

use std::fs::File;
use std::io::{ErrorKind, Seek};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, bail, ensure};
use skiff_cli::out::tell;
use skiff_registry::reference::Reference;

const ENGINES: [&str; 2] = ["docker", "podman"];
const ARCHIVE_EXTENSIONS: [&str; 7] = ["tar", "gz", "tgz", "zst", "tzst", "xz", "txz"];

/// The image that an argument names, unless it is a file or looks like one.
pub fn image_name(argument: &Path) -> Option<String> {
    let name = argument.to_str()?;
    let extension = argument.extension().unwrap_or_default();
    // The directory of an application often has the name of its image.
    if argument.metadata().is_ok_and(|metadata| !metadata.is_dir())
        || ARCHIVE_EXTENSIONS.iter().any(|known| extension == *known)
        || Reference::parse(name).is_err()
    {
        return None;
    }
    // Without a tag, Docker would save all tags of the repository.
    let has_version = name.rsplit('/').next().is_some_and(|last| last.contains(':'));
    Some(if has_version { name.to_owned() } else { format!("{name}:latest") })
}

/// An archive from the first engine that has the image, in a file without a name.
pub fn save(name: &str) -> anyhow::Result<File> {
    let mut failures = String::new();
    for engine in ENGINES {
        let inspected = Command::new(engine).args(["image", "inspect", name]).output();
        let why = match inspected {
            Ok(output) if output.status.success() => return save_from(engine, name),
            Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
            Err(error) if error.kind() == ErrorKind::NotFound => "not installed".to_owned(),
            Err(error) => error.to_string(),
        };
        failures += &format!("\n  {engine}: {}", why.lines().last().unwrap_or("failed"));
    }
    bail!("found no such file, and no image {name} in Docker or Podman{failures}")
}

fn save_from(engine: &str, name: &str) -> anyhow::Result<File> {
    tell(format_args!("reading {name} from {engine}\n"));
    let mut file =
        tempfile::tempfile().context("create a temporary file; TMPDIR sets its directory")?;
    let mut command = Command::new(engine);
    command.args(["save", name]).stdin(Stdio::null()).stdout(file.try_clone()?);
    let output = command.output().with_context(|| format!("run {engine}"))?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{engine} save {name} failed: {}", error.trim());
    file.rewind()?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_file_takes_precedence_over_an_image() {
        let name = |argument: &str| super::image_name(argument.as_ref());
        assert_eq!(name("localhost:5000/app").as_deref(), Some("localhost:5000/app:latest"));
        assert_eq!(name("app:1.2").as_deref(), Some("app:1.2"));
        assert_eq!(name("src").as_deref(), Some("src:latest"));
        for file in ["src/lib.rs", "missing.tar", "./missing", "/missing", "-"] {
            assert_eq!(name(file), None, "{file}");
        }
    }
}
