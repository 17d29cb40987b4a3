//! What a restore prints about the settings of the restored server.

use std::path::Path;

use skiff_backup::snapshot::Settings;
use skiff_cluster::saved_settings::{self, to_lines};

use crate::s3::ServerFile;

pub fn describe(settings: &Settings, data_dir: &Path, server: ServerFile) -> Vec<String> {
    let saved = match settings {
        Settings::Saved(saved) => saved,
        Settings::Unknown(ranges) => {
            return vec![format!(
                "Warning: an earlier release saved this cluster, without its settings. Start the server \
                 with the original's flags, above all --cluster-cidr, --service-cidr and --cluster-domain \
                 if it had them. {ranges}"
            )];
        }
    };
    let indented = |line: String| format!("  {line}");
    let path = saved_settings::restored_path(data_dir);
    let mut lines =
        vec![format!("The server gets these cluster-wide settings from {}:", path.display())];
    lines.extend(to_lines(&saved.cluster).into_iter().map(indented));
    let configured = server().map(|keys| keys.names).unwrap_or_default();
    let mut missing = saved.server.clone();
    missing.retain(|key, _| !configured.contains(key));
    if !missing.is_empty() {
        lines.push(
            "The original server also had these settings. Add those that you still need to this host's \
             configuration:"
                .to_owned(),
        );
        lines.extend(to_lines(&missing).into_iter().map(indented));
    }
    lines
}
