//! `--sort-by`.

use std::cmp::Ordering;

use serde_json::Value;
use skiff_kinds::json_path::Template;
use skiff_proto::Quantity;

pub struct Order {
    path: Template,
}

impl Order {
    /// `.metadata.name`, `metadata.name` or `{.metadata.name}`; `None`: as they come.
    pub fn of(path: &str) -> anyhow::Result<Option<Self>> {
        if path.is_empty() {
            return Ok(None);
        }
        Ok(Some(Self { path: Template::path(path)? }))
    }

    /// Objects without the field come first.
    pub fn sort<T>(&self, items: &mut [T], object: impl Fn(&T) -> &Value) -> anyhow::Result<()> {
        let key = |item: &T| Ok(self.path.find(object(item))?.first().map(|value| Key::of(value)));
        let keys: Vec<Option<Key>> = items.iter().map(key).collect::<anyhow::Result<_>>()?;
        let nowhere = keys.iter().all(Option::is_none);
        if nowhere && items.len() > 1 {
            anyhow::bail!(
                "couldn't find any field with path {:?} in the list of objects",
                self.path.source()
            );
        }
        let mut order: Vec<(Key, usize)> =
            keys.into_iter().map(|key| key.unwrap_or(Key::Absent)).zip(0..).collect();
        order.sort_by(|(a, _), (b, _)| a.compare(b));
        // Each item goes to its place; what is swapped away is looked up where it went.
        for place in 0..order.len() {
            let mut from = order[place].1;
            while from < place {
                from = order[from].1;
            }
            items.swap(place, from);
        }
        Ok(())
    }
}

/// Values of one class are compared with each other; the classes stand in this order. Comparing a
/// quantity with a text as two texts would go in circles: "9" < "10" < "1a" < "9".
#[derive(Debug)]
enum Key {
    Absent,
    Bool(bool),
    /// The integer orders numbers that are too large for a float to tell apart.
    Number(f64, Option<i64>),
    Quantity(Quantity),
    Text(String),
    /// Lists and objects stay as they came.
    Other,
}

impl Key {
    fn of(value: &Value) -> Self {
        match value {
            Value::Null => Self::Absent,
            Value::Bool(on) => Self::Bool(*on),
            Value::Number(number) => {
                Self::Number(number.as_f64().unwrap_or_default(), number.as_i64())
            }
            Value::String(text) => {
                Quantity::parse(text).map_or_else(|| Self::Text(text.clone()), Self::Quantity)
            }
            Value::Array(_) | Value::Object(_) => Self::Other,
        }
    }

    fn class(&self) -> u8 {
        match self {
            Self::Absent => 0,
            Self::Bool(_) => 1,
            Self::Number(..) => 2,
            Self::Quantity(_) => 3,
            Self::Text(_) => 4,
            Self::Other => 5,
        }
    }

    fn compare(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::Bool(a), Self::Bool(b)) => a.cmp(b),
            (Self::Number(a, exact_a), Self::Number(b, exact_b)) => {
                a.total_cmp(b).then(exact_a.cmp(exact_b))
            }
            (Self::Quantity(a), Self::Quantity(b)) => a.cmp(b),
            (Self::Text(a), Self::Text(b)) => a.cmp(b),
            _ => self.class().cmp(&other.class()),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skiff_client::testing::random::{self, Random};

    use super::*;

    fn any_value(random: &mut Random) -> Value {
        let number = random.below(12);
        match random.below(4) {
            0 => json!([null, true, false, [], {}, -0.0, 0.5, ""])[random.below(8) as usize].take(),
            1 => json!(number),
            _ => json!(format!("{number}{}", random.pick(&["", "a", "m", "Ki"]))),
        }
    }

    #[test]
    fn the_order_is_total_whatever_the_field_holds() {
        random::check_seeds(|random| {
            let keys: Vec<Key> = (0..10).map(|_| Key::of(&any_value(random))).collect();
            random::check_order(&keys, Key::compare);
        });
    }

    #[test]
    fn quantities_come_before_other_texts() {
        let mut items = ["1a", "10", "b", "9"].map(|text| json!({"x": text}));
        let order = Order::of("x").expect("a path").expect("an order");
        order.sort(&mut items, |item| item).expect("sorts");
        assert_eq!(items, ["9", "10", "1a", "b"].map(|text| json!({"x": text})));
    }

    #[test]
    fn by_number_quantity_and_text_and_without_the_field_first() {
        for (path, expected) in [
            (".n", ["d", "c", "a", "b"]),
            ("{.size}", ["d", "b", "c", "a"]),
            ("name", ["a", "b", "c", "d"]),
        ] {
            let mut items = vec![
                json!({"name": "c", "n": 2, "size": "1Gi"}),
                json!({"name": "b", "n": 10, "size": "900Mi"}),
                json!({"name": "d"}),
                json!({"name": "a", "n": 3, "size": "2Gi"}),
            ];
            let order = Order::of(path).expect("a path").expect("an order");
            order.sort(&mut items, |item| item).expect("sorts");
            let names: Vec<_> = items.iter().filter_map(|item| item["name"].as_str()).collect();
            assert_eq!(names, expected, "{path}");
        }
        let mut items = [json!({}), json!({})];
        let order = Order::of(".x.y").expect("a path").expect("an order");
        assert_eq!(
            order.sort(&mut items, |item| item).expect_err("nowhere").to_string(),
            "couldn't find any field with path \"{.x.y}\" in the list of objects"
        );
    }

    #[test]
    fn large_integers_are_ordered_exactly() {
        let mut items = [1, 0].map(|n| json!({"x": (1_i64 << 60) + n}));
        let order = Order::of("x").expect("a path").expect("an order");
        order.sort(&mut items, |item| item).expect("sorts");
        assert_eq!(items[0]["x"], 1_i64 << 60);
    }
}
