//! The resources that this server serves, as gRPC discovery lists them.

use skiff_client::{PrinterColumn, ResourceInfo};
use skiff_kinds::custom::columns::Column;
use skiff_kinds::reviews::{self, Review};
use skiff_kinds::{Catalog, KindRef, measured};

pub fn resources(catalog: &Catalog) -> Vec<ResourceInfo> {
    let reviews = reviews::REVIEWS.into_iter().map(review_info);
    let measured = measured::KINDS.into_iter().map(|kind| ResourceInfo {
        verbs: owned(measured::VERBS),
        ..info(&KindRef::Builtin(kind))
    });
    catalog.kinds().map(|kind| info(&kind)).chain(reviews).chain(measured).collect()
}

fn owned(list: &[&str]) -> Vec<String> {
    list.iter().map(|s| (*s).to_owned()).collect()
}

fn info(kind: &KindRef) -> ResourceInfo {
    let columns = match kind {
        KindRef::Builtin(_) => Vec::new(),
        KindRef::Custom(kind) => kind.version().columns.iter().map(printer_column).collect(),
    };
    ResourceInfo {
        resource: kind.resource().clone(),
        kind: kind.name().into(),
        singular: kind.singular().into(),
        short_names: kind.short_names(),
        categories: kind.categories(),
        namespaced: kind.namespaced(),
        verbs: owned(kind.verbs()),
        subresources: owned(kind.subresources()),
        columns,
    }
}

fn review_info(review: &Review) -> ResourceInfo {
    ResourceInfo {
        resource: review.resource.clone(),
        kind: review.kind.into(),
        singular: review.kind.to_lowercase(),
        short_names: Vec::new(),
        categories: Vec::new(),
        namespaced: review.namespaced,
        verbs: vec!["create".into()],
        subresources: Vec::new(),
        columns: Vec::new(),
    }
}

fn printer_column(column: &Column) -> PrinterColumn {
    PrinterColumn {
        name: column.name.to_string(),
        type_: column.kind.name().into(),
        json_path: column.json_path.to_string(),
        priority: column.priority,
    }
}
