//! Before a command changes anything, it says which newer copies it passes over or puts at risk.

use std::collections::BTreeSet;

use skiff_client::Target;
use skiff_proto::ObjectKey;
use skiff_proto::copies::{self, Copies, CopyKind, DataCopy};
use skiff_proto::model::ALL_NAMESPACES;
use skiff_proto::resource::NAMESPACES;

use super::space::{self, AtRisk, Write};
use super::{BackupError, Cluster, Progress};

/// What a question is about. It decides the answer if no user can give one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Risk {
    /// A script continues after the warning.
    Warning,
    /// A script stops, unless it has `--yes`.
    DataLoss,
}

/// Asks the user whether to continue.
pub type Confirm<'a> = &'a dyn Fn(Risk) -> bool;

impl Cluster {
    /// Of one namespace, or of `*` without the sizes and times of directories. `None` if the server's
    /// release has no such list.
    pub fn copies_in(&self, namespace: &str) -> Result<Option<Copies>, BackupError> {
        let target = Target::one(&NAMESPACES, "", namespace).subresource(copies::SUBRESOURCE);
        match self.wait(self.api.get(&target))? {
            Err(status) if status.is_not_found() => Ok(None),
            object => {
                Ok(serde_json::from_slice(&object?.json.bytes()).map_err(std::io::Error::from)?)
            }
        }
    }

    /// Replaces what `all` has for these namespaces with their measured copies.
    pub fn measure(
        &self,
        all: &mut Copies,
        namespaces: &BTreeSet<String>,
    ) -> Result<(), BackupError> {
        for namespace in namespaces {
            let measured = self.copies_in(namespace)?.unwrap_or_default();
            all.claims.retain(|claim| claim.namespace != *namespace);
            all.claims.extend(measured.claims);
            let is_new = |node: &_| !all.unchecked.contains(node);
            let unchecked: Vec<_> = measured.unchecked.into_iter().filter(is_new).collect();
            all.unchecked.extend(unchecked);
        }
        all.claims.sort_by_key(|claim| claim.key());
        Ok(())
    }
}

/// Collects the warnings of one command, and then asks once.
pub(super) struct Review<'a> {
    pub copies: Copies,
    /// The newer backups that a warning has named.
    pub named_backups: BTreeSet<String>,
    progress: &'a Progress,
    risk: Option<Risk>,
}

impl<'a> Review<'a> {
    /// For a command that changes claims in these namespaces.
    pub fn new(
        cluster: &Cluster,
        namespaces: impl IntoIterator<Item = String>,
        progress: &'a Progress,
    ) -> Result<Self, BackupError> {
        progress.begin("Looking for other copies of the data".to_owned());
        // A user who may use only some nodes cannot read the list.
        let all = match cluster.copies_in(ALL_NAMESPACES) {
            Err(BackupError::Api(status)) if status.code == 403 => Err(status.message),
            all => all?.ok_or_else(|| "the server's release cannot list them".to_owned()),
        };
        let copies = match all {
            Ok(mut all) => {
                cluster.measure(&mut all, &namespaces.into_iter().collect())?;
                all
            }
            Err(why) => {
                progress.warn(&format!("there may be newer copies of the data: {why}"));
                Copies::default()
            }
        };
        Ok(Self::of(copies, progress))
    }

    pub fn of(copies: Copies, progress: &'a Progress) -> Self {
        for unchecked in &copies.unchecked {
            progress.warn(&format!("there may be newer copies of the data on {unchecked}"));
        }
        Self { copies, named_backups: BTreeSet::new(), progress, risk: None }
    }

    pub fn warn(&mut self, risk: Risk, warning: &str) {
        self.progress.warn(warning);
        self.risk = self.risk.max(Some(risk));
    }

    /// Names the copies of a claim that have later writes than the one that the command has chosen.
    /// `advice` is for those that a node has.
    pub fn compare(&mut self, claim: &ObjectKey, chosen: &DataCopy, advice: &str) {
        let all = self.copies.of(claim).map(|of| of.copies.clone()).unwrap_or_default();
        let list = skiff_command::admin("volume copies").arg(claim);
        let newer = || all.iter().filter(|copy| copy.is_newer_than(chosen));
        let gets = format!("claim {claim} gets {chosen}");
        if let Some(live) = newer().find(|copy| copy.kind == CopyKind::Live) {
            self.progress.warn(&format!("{gets}, which replaces newer data: {live}"));
        }
        if let Some(backup) = newer().find(|copy| copy.kind == CopyKind::Backup)
            && self.named_backups.insert(backup.id.clone())
        {
            self.progress.warn(&format!("{gets}, but {backup} has newer data"));
        }
        if let Some(other) =
            newer().find(|copy| ![CopyKind::Live, CopyKind::Backup].contains(&copy.kind))
        {
            let warning = format!("{gets}, but {other} has newer data. {advice}See `{list}`");
            return self.warn(Risk::Warning, &warning);
        }
        // Programs such as rsync give their files old times, which hides their writes.
        let is_later =
            |copy: &&DataCopy| copy.kind == CopyKind::Deleted && copy.taken > chosen.taken;
        if let Some(later) = all.iter().find(is_later).filter(|_| chosen.kind == CopyKind::Backup) {
            self.progress.report(&format!(
                "Claim {claim} also has {later}, whose files have no later modification time"
            ));
        }
    }

    /// For a claim that gets no data.
    pub fn compare_with_empty(&mut self, claim: &ObjectKey, advice: &str) {
        if let Some(copy) = self.copies.of(claim).and_then(|of| of.copies.first()).cloned() {
            let list = skiff_command::admin("volume copies").arg(claim);
            let warning =
                format!("claim {claim} starts empty, but {copy} has data. {advice}See `{list}`");
            self.warn(Risk::Warning, &warning);
        }
    }

    /// Warns of the copies that a node may erase because of these writes.
    pub fn check_trash(&mut self, writes: &[Write]) {
        let describe = |AtRisk { claim, copy, is_replaced }: AtRisk<'_>| {
            let risk = if is_replaced { Risk::DataLoss } else { Risk::Warning };
            let warning = format!(
                "node {} will be short of space, and may erase the newest data of claim {claim} from its \
                 trash: {copy}",
                copy.node
            );
            (risk, warning)
        };
        let found: Vec<_> =
            space::at_risk(writes, &self.copies).into_iter().map(describe).collect();
        for (risk, warning) in found {
            self.warn(risk, &warning);
        }
    }

    pub fn confirm(&self, confirm: Confirm<'_>) -> Result<(), BackupError> {
        match self.risk {
            Some(risk) if confirm(risk) => Ok(()),
            Some(Risk::DataLoss) => Err(BackupError::WouldErase),
            Some(Risk::Warning) => Err(BackupError::Declined),
            None => Ok(()),
        }
    }
}
