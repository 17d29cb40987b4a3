//! Reads and writes the revisions of one kind of owner.

use std::collections::HashSet;
use std::sync::Arc;

use serde_json::{Value, json};
use skiff_client::{Queue, Target};
use skiff_proto::{Object, ObjectKey, Resource, Selector, resource};

use super::plan::{self, Revision, Step};
use crate::adoption;
use crate::caches::Caches;
use crate::caches::pod::controller_key;
use crate::caches::store::removed;
use crate::context::Context;
use crate::ownership::{Claim, Owner};
use crate::write::{Result, Writer, parse_entry};

const REVISIONS: &Resource = &resource::CONTROLLER_REVISIONS;

pub struct RevisionControl {
    writer: Writer,
    caches: Arc<Caches>,
    owners: Resource,
}

/// An owner's revisions, oldest first: the last says its present template.
pub enum History {
    Known(Vec<Revision>),
    /// The name of the new revision belongs to another. With the owner's collision count raised
    /// to this it gets a name of its own.
    Collision(i32),
}

impl RevisionControl {
    pub fn new(context: &Context, owners: &Resource) -> Self {
        let (writer, caches) = (context.writer.clone(), context.caches.clone());
        Self { writer, caches, owners: owners.clone() }
    }

    /// Queues the owner of each revision that is deleted.
    pub fn wake_on_deletion(&self, queue: &Arc<Queue<ObjectKey>>, owner_kind: &'static str) {
        let queue = queue.clone();
        self.caches.controller_revisions.subscribe(move |change| {
            let Some(old) = removed(change) else { return };
            if let Some(owner) = controller_key(&old.object, owner_kind) {
                queue.add(owner);
            }
        });
    }

    /// Claims the owner's revisions and sees to it that one says `template`.
    pub async fn history(
        &self,
        owner: &Object,
        selector: &Selector,
        template: &Value,
        collision_count: Option<i32>,
    ) -> Result<History> {
        let mut revisions = self.claimed(owner, selector).await?;
        plan::sort(&mut revisions);
        match plan::plan(owner, template, &revisions, collision_count) {
            Step::Newest(_) => {}
            Step::Renumber { name, revision } => {
                let Some(at) = revisions.iter().position(|r| r.object.name() == name) else {
                    return Ok(History::Known(revisions));
                };
                let earlier = revisions.remove(at);
                let edit = |value: &mut Value| value["revision"] = json!(revision);
                let newest = self.writer.update(REVISIONS, &earlier.object, edit).await?;
                revisions.push(parse_entry(REVISIONS, newest)?);
            }
            Step::Create { name, object } => {
                match self.create(owner, selector, template, &name, &object).await? {
                    Some(newest) => revisions.push(newest),
                    None => {
                        let next = collision_count.unwrap_or(0).saturating_add(1);
                        return Ok(History::Collision(next));
                    }
                }
            }
        }
        Ok(History::Known(revisions))
    }

    async fn claimed(&self, owner: &Object, selector: &Selector) -> Result<Vec<Revision>> {
        let claims = Owner { uid: owner.uid(), selector, terminating: owner.is_terminating() };
        let mut revisions = Vec::new();
        for revision in adoption::candidates(&self.caches.controller_revisions, owner) {
            match claims.claim(&revision.object) {
                Claim::Owned => {}
                Claim::Adopt => {
                    let revision = (REVISIONS, &*revision.object);
                    adoption::adopt(&self.writer, (&self.owners, owner), revision).await?;
                }
                Claim::Release => {
                    adoption::release(&self.writer, owner, REVISIONS, &revision.object).await?;
                    continue;
                }
                Claim::Foreign => continue,
            }
            revisions.push(parse_entry(REVISIONS, revision.object)?);
        }
        Ok(revisions)
    }

    /// `None`: the name is taken by another template or another owner.
    async fn create(
        &self,
        owner: &Object,
        selector: &Selector,
        template: &Value,
        name: &str,
        object: &Value,
    ) -> Result<Option<Revision>> {
        let created = self.writer.create(REVISIONS, owner.namespace(), object).await;
        let taken = match created {
            Err(failure) if failure.is_already_exists() => {
                self.writer.get(&Target::one(REVISIONS, owner.namespace(), name)).await?
            }
            created => return parse_entry(REVISIONS, created?).map(Some),
        };
        // The cache may not show yet that it is ours, or an orphan to adopt.
        let claim = Owner { uid: owner.uid(), selector, terminating: false }.claim(&taken);
        if claim == Claim::Adopt {
            adoption::adopt(&self.writer, (&self.owners, owner), (REVISIONS, &*taken)).await?;
        }
        let ours = claim != Claim::Foreign;
        let taken = parse_entry(REVISIONS, taken)?;
        Ok((ours && plan::says(&taken, template)).then_some(taken))
    }

    /// Removes revisions beyond the limit; `live` are the names of those that still count.
    pub async fn truncate(
        &self,
        revisions: &[Revision],
        live: &HashSet<&str>,
        limit: Option<i32>,
    ) -> Result<()> {
        for name in plan::expired(revisions, live, limit) {
            let Some(old) = revisions.iter().find(|r| r.object.name() == name) else { continue };
            self.writer.delete_object(REVISIONS, &old.object).await?;
        }
        Ok(())
    }
}
