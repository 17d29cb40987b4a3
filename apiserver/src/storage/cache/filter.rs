//! Which objects a list or a watch is about: a namespace, labels, fields. Looks only at what
//! lies beside the JSON.

use skiff_proto::selector::FieldTerm;
use skiff_proto::{FieldSelector, Object, Selector, Status};

use crate::storage::entry::Entry;
use crate::storage::key;
use skiff_kinds::KindRef;

/// A compiled selection.
#[derive(Debug, Clone, Default)]
pub struct Filter {
    /// Empty: all namespaces.
    namespace: String,
    labels: Selector,
    fields: Vec<(Field, FieldTerm)>,
    /// Terms that can be evaluated only after conversion.
    deferred: Vec<FieldTerm>,
    /// The one object that can match, when a name is asked for.
    path: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Field {
    Name,
    Namespace,
    /// Position in `KindRef::selectable`.
    Selectable(usize),
}

impl Field {
    pub(super) fn value(self, entry: &Entry) -> &str {
        match self {
            Self::Name => entry.object.name(),
            Self::Namespace => entry.object.namespace(),
            Self::Selectable(position) => entry.fields.get(position).unwrap_or_default(),
        }
    }
}

impl Filter {
    pub fn new(
        kind: &KindRef,
        namespace: &str,
        labels: &Selector,
        fields: &FieldSelector,
    ) -> Result<Self, Status> {
        let mut compiled = Vec::with_capacity(fields.terms.len());
        for term in &fields.terms {
            let field = field(kind, &term.path).ok_or_else(|| unknown(kind, term))?;
            compiled.push((field, term.clone()));
        }
        let name = compiled.iter().find(|(field, term)| *field == Field::Name && !term.negated);
        let path = name
            .filter(|_| !kind.namespaced() || !namespace.is_empty())
            .map(|(_, term)| key::path(namespace, &term.value));
        Ok(Self {
            namespace: namespace.into(),
            labels: labels.clone(),
            fields: compiled,
            deferred: Vec::new(),
            path,
        })
    }

    /// Moves the terms on selectable fields from `matches` to `matches_converted`. Those fields
    /// differ between versions.
    pub fn defer_selectable_fields(mut self) -> Self {
        let selectable =
            self.fields.extract_if(.., |(field, _)| matches!(field, Field::Selectable(_)));
        self.deferred = selectable.map(|(_, term)| term).collect();
        self
    }

    pub fn has_deferred_fields(&self) -> bool {
        !self.deferred.is_empty()
    }

    /// Evaluates the deferred terms on an object in the version of `kind`.
    pub fn matches_converted(&self, kind: &KindRef, object: &Object) -> bool {
        if self.deferred.is_empty() {
            return true;
        }
        let object: serde_json::Value = object.parse().unwrap_or_default();
        self.deferred.iter().all(|term| {
            (kind.field_text(&object, &term.path).unwrap_or_default() == term.value) != term.negated
        })
    }

    pub fn namespace(&self) -> &str {
        &self.namespace
    }

    /// Whether only the namespace narrows.
    pub fn is_plain(&self) -> bool {
        self.labels.is_empty() && self.fields.is_empty() && self.deferred.is_empty()
    }

    /// The one path that can match, when a name is asked for.
    pub fn path(&self) -> Option<&str> {
        self.path.as_deref()
    }

    /// A field that has this value in every object that matches.
    pub(super) fn required_value(&self) -> Option<(Field, &str)> {
        let equal = self.fields.iter().filter(|(_, term)| !term.negated);
        let terms = equal.map(|(field, term)| (*field, term.value.as_str()));
        let namespace =
            (!self.namespace.is_empty()).then_some((Field::Namespace, &*self.namespace));
        // The other fields select fewer objects than a namespace does.
        terms.chain(namespace).min_by_key(|(field, _)| *field == Field::Namespace)
    }

    pub fn matches(&self, entry: &Entry) -> bool {
        let object = &entry.object;
        (self.namespace.is_empty() || self.namespace == object.namespace())
            && self
                .fields
                .iter()
                .all(|(field, term)| (field.value(entry) == term.value) != term.negated)
            && (self.labels.is_empty() || self.labels.matches(object.labels()))
    }
}

fn field(kind: &KindRef, path: &str) -> Option<Field> {
    match path {
        "metadata.name" => Some(Field::Name),
        "metadata.namespace" if kind.namespaced() || matches!(kind, KindRef::Builtin(_)) => {
            Some(Field::Namespace)
        }
        _ => kind.selectable().position(|p| p == path).map(Field::Selectable),
    }
}

fn unknown(kind: &KindRef, term: &FieldTerm) -> Status {
    let default = matches!(kind, KindRef::Builtin(kind) if kind.selectable.is_empty());
    let why = if default {
        format!(
            "{:?} is not a known field selector: only \"metadata.name\", \"metadata.namespace\"",
            term.path
        )
    } else {
        format!("field label not supported: {}", term.path)
    };
    Status::bad_request(why)
}
