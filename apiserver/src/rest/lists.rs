//! Renders a list without keeping an unbounded copy of it in memory.

use std::iter::{empty, once};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::{Response, StatusCode};
use http_body_util::StreamBody;
use hyper::body::Frame;
use serde_json::Value;
use skiff_client::List;
use skiff_kinds::protobuf::write::{item_length, put_item};
use skiff_kinds::tree::to_yaml;
use skiff_proto::object::Json;
use skiff_proto::{Object, Status};
use tokio::sync::Semaphore;
use tonic::body::Body;

use super::accept::{Format, Shape};
use super::reply::{self, Pieces};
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
        let Pieces { items, bytes } = convert_in_advance(view, parts).await?;
        let items = items.inspect(move |_| _ = &permit);
        return Ok(view.enclosed(&list, Pieces::new(items, bytes)));
    }
    let bytes = match view.format {
        // Its header has the exact length, which costs a conversion of its own.
        Format::Protobuf => {
            convert(view, parts.clone(), |view, part| view.part(part).len()).await?.iter().sum()
        }
        _ => json_bytes,
    };
    let lazy_view = view.clone();
    let items = parts.into_iter().map(move |part| lazy_view.part(&part));
    Ok(view.enclosed(&list, Pieces::new(items, bytes)))
}

async fn convert_in_advance(view: &View, parts: Vec<Vec<Arc<Object>>>) -> Result<Pieces, Status> {
    if view.format != Format::Protobuf {
        let converted = convert(view, parts, View::part).await?;
        let bytes = converted.iter().map(Json::len).sum();
        return Ok(Pieces::new(converted.into_iter(), bytes));
    }
    // Clients share these messages, so each part is copied only when it is sent.
    let parts: Vec<Vec<Bytes>> =
        convert(view, parts, |view, part| part.iter().filter_map(|o| view.message(o)).collect())
            .await?;
    let length = |part: &Vec<Bytes>| part.iter().map(|message| item_length(message)).sum::<usize>();
    let bytes = parts.iter().map(length).sum();
    let items = parts.into_iter().map(move |part| {
        let mut out = Vec::with_capacity(length(&part));
        part.iter().for_each(|message| put_item(&mut out, message));
        Bytes::from(out).into()
    });
    Ok(Pieces::new(items, bytes))
}

/// Converts one object at a time, as the client reads. The list must not be empty.
pub fn stream_yaml(view: View, list: List) -> Result<Response<Body>, Status> {
    let key = if view.shape == Shape::Table { "rows" } else { "items" };
    let head = view.enclosed(&list, Pieces::new(empty(), 0)).concat();
    let mut head: serde_json::Map<String, Value> =
        serde_json::from_slice(&head).map_err(Status::internal)?;
    head.remove(key);
    let head = to_yaml(&head.into()).map(|head| format!("{head}{key}:\n"));
    let items = list.items.into_iter().map(move |object| {
        let item = serde_json::from_slice(&view.part(&[object]).bytes());
        to_yaml(&Value::Array(vec![item.map_err(|error| error.to_string())?]))
    });
    let frames = stream::iter(once(head).chain(items)).then(|text| async {
        // Other requests run between the objects.
        tokio::task::yield_now().await;
        text.map(|text| Frame::data(Bytes::from(text)))
    });
    Ok(reply::with_head(StatusCode::OK, "application/yaml", Body::new(StreamBody::new(frames))))
}

/// Each part is a task, so that other requests run between them.
async fn convert<T: Send + 'static>(
    view: &View,
    parts: Vec<Vec<Arc<Object>>>,
    work: fn(&View, &[Arc<Object>]) -> T,
) -> Result<Vec<T>, Status> {
    let spawn = |part: Vec<Arc<Object>>| {
        let view = view.clone();
        skiff_kit::spawn(async move { work(&view, &part) })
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
    use crate::rest::accept::META_V1;
    use crate::rest::view::Include;

    fn list() -> List {
        let object = |number| {
            let metadata = json!({"name": format!("c{number}"), "uid": "u".repeat(if number % 100 == 0 { number } else { 1 })});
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
            let view = View {
                kind,
                format,
                shape,
                meta_version: META_V1,
                include: Include::Object,
                now: SystemTime::now(),
            };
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
