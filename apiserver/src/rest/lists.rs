//! Renders a list without keeping an unbounded copy of it in memory.

use std::sync::Arc;

use skiff_client::List;
use skiff_proto::object::Json;
use skiff_proto::{Object, Status};
use tokio::sync::Semaphore;

use super::accept::Format;
use super::reply::Pieces;
use super::view::View;

/// Converting this many objects takes a few milliseconds.
const PART_OBJECTS: usize = 256;

/// Bytes of the lists that were converted in advance and are not sent yet.
static CONVERTED_BYTES: Semaphore = Semaphore::const_new(64 << 20);

pub async fn render(view: &View, list: List) -> Result<Pieces, Status> {
    render_within(&CONVERTED_BYTES, view, list).await
}

/// A list that fits the budget is converted on all CPUs. Others are converted as the client reads.
async fn render_within(
    budget: &'static Semaphore,
    view: &View,
    list: List,
) -> Result<Pieces, Status> {
    if list.items.len() <= PART_OBJECTS || !view.converts() {
        return Ok(view.list(&list));
    }
    let json_bytes: usize = list.items.iter().map(|object| object.json.len()).sum();
    let parts: Vec<_> = list.items.chunks(PART_OBJECTS).map(<[_]>::to_vec).collect();
    let permit = u32::try_from(json_bytes).ok().and_then(|n| budget.try_acquire_many(n).ok());
    if let Some(permit) = permit {
        let converted = convert(view, parts, |part| part).await?;
        let bytes = converted.iter().map(Json::len).sum();
        let items = converted.into_iter().inspect(move |_| _ = &permit);
        return Ok(view.enclosed(&list, Pieces::new(items, bytes)));
    }
    let bytes = match view.format {
        // Its header has the exact length, which costs a conversion of its own.
        Format::Protobuf => convert(view, parts.clone(), |part| part.len()).await?.iter().sum(),
        _ => json_bytes,
    };
    let lazy_view = view.clone();
    let items = parts.into_iter().map(move |part| lazy_view.part(&part));
    Ok(view.enclosed(&list, Pieces::new(items, bytes)))
}

/// Each part is a task, so that other requests run between them.
async fn convert<T: Send + 'static>(
    view: &View,
    parts: Vec<Vec<Arc<Object>>>,
    keep: fn(Json) -> T,
) -> Result<Vec<T>, Status> {
    let spawn = |part: Vec<Arc<Object>>| {
        let view = view.clone();
        skiff_kit::spawn(async move { keep(view.part(&part)) })
    };
    let mut results = Vec::new();
    for task in parts.into_iter().map(spawn).collect::<Vec<_>>() {
        results.push(task.await.map_err(Status::internal)?);
    }
    Ok(results)
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use serde_json::json;
    use skiff_kinds::KindRef;
    use skiff_proto::resource::CONFIG_MAPS;

    use super::*;
    use crate::rest::accept::Shape;
    use crate::rest::view::Include;

    fn list() -> List {
        let object = |number| {
            let metadata = json!({"name": format!("c{number}")});
            let json = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata});
            Arc::new(Object::from_json(json.to_string().into()).expect("an object"))
        };
        List { items: (0..2 * PART_OBJECTS + 1).map(object).collect(), ..List::default() }
    }

    #[tokio::test]
    async fn a_list_is_the_same_within_and_beyond_the_budget() {
        const BUDGET_BYTES: usize = 50_000;
        static BUDGET: Semaphore = Semaphore::const_new(BUDGET_BYTES);
        for (format, shape) in [
            (Format::Protobuf, Shape::Whole),
            (Format::Json, Shape::Metadata),
            (Format::Json, Shape::Table),
        ] {
            let kind = KindRef::builtin(&CONFIG_MAPS).expect("a kind");
            let view =
                View { kind, format, shape, include: Include::Object, now: SystemTime::now() };
            let first = render_within(&BUDGET, &view, list()).await.expect("renders");
            let left = BUDGET.available_permits();
            assert!(left < BUDGET_BYTES / 2, "the unsent list holds its share");
            let second = render_within(&BUDGET, &view, list()).await.expect("renders");
            assert_eq!(BUDGET.available_permits(), left);
            let expected = view.list(&list()).concat();
            assert!(first.concat() == expected && second.concat() == expected);
            assert_eq!(BUDGET.available_permits(), BUDGET_BYTES);
        }
    }
}
