//! Fields that a configuration would change and other managers have, in upstream's words.

use skiff_proto::Status;
use skiff_proto::status::{Cause, Details, reason};

use super::managers::{Manager, Managers};
use super::set::FieldSet;
use super::versions::Versions;

/// Paths that are told. A key may be long and have much below it: all paths together could be a
/// thousand times the object.
const MAX_TOLD_BYTES: usize = 64 << 10;

/// Whose fields, and which.
pub type Conflicts = Vec<(Manager, FieldSet)>;

pub fn with(managers: &Managers, changes: &Versions) -> Conflicts {
    let theirs = managers.0.iter().map(|entry| {
        let fields = entry.fields.intersection(&changes.of(&entry.manager.api_version).written);
        (entry.manager.clone(), fields)
    });
    let mut conflicts: Conflicts = theirs.filter(|(_, fields)| !fields.is_empty()).collect();
    conflicts.sort_by(|a, b| a.0.cmp(&b.0));
    conflicts
}

pub fn status(conflicts: &[(Manager, FieldSet)]) -> Status {
    let count: usize = conflicts.iter().map(|(_, fields)| fields.len()).sum();
    let mut room = MAX_TOLD_BYTES;
    let told = conflicts.iter().map(|(manager, fields)| (manager.shown(), fields.paths(&mut room)));
    let told: Vec<(String, Vec<String>)> = told.filter(|(_, paths)| !paths.is_empty()).collect();
    let message = match told.as_slice() {
        [(manager, paths)] if count == 1 => {
            format!("Apply failed with 1 conflict: conflict with {manager}: {}", paths.concat())
        }
        told => {
            let lines = told.iter().map(|(manager, paths)| {
                let paths: Vec<String> = paths.iter().map(|path| format!("\n- {path}")).collect();
                format!("conflicts with {manager}:{}", paths.concat())
            });
            let lines: Vec<String> = lines.collect();
            format!("Apply failed with {count} conflicts: {}", lines.join("\n"))
        }
    };
    let causes = told.iter().flat_map(|(manager, paths)| {
        paths.iter().map(move |path| Cause {
            reason: "FieldManagerConflict".to_owned(),
            message: format!("conflict with {manager}"),
            field: path.clone(),
        })
    });
    let details = Details { causes: causes.collect(), ..Details::default() };
    Status { details: Some(Box::new(details)), ..Status::new(reason::CONFLICT, message) }
}
