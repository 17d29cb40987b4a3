//! A document as it stands: numbers as Go's server keeps them, and the fields written twice.

use serde_json::{Map, Number, Value};
use skiff_proto::json::{Next, Reader, Syntax};

use crate::path::Path;
use crate::size::MAX_DEPTH;

/// Repeated fields told of one document.
const MAX_REPEATED: usize = 100;

/// Reads a document. Returns it with the paths of the fields that stand in it twice; the last
/// of each counts. Nesting deeper than what can be stored is an error.
pub fn read(text: &str) -> Result<(Value, Vec<String>), Syntax> {
    let mut walk = Walk { reader: Reader::new(text), repeated: Vec::new() };
    let value = walk.value(&Path::ROOT, 0)?;
    walk.reader.end()?;
    Ok((value, walk.repeated))
}

struct Walk<'a> {
    reader: Reader<'a>,
    repeated: Vec<String>,
}

impl Walk<'_> {
    fn value(&mut self, path: &Path<'_>, depth: usize) -> Result<Value, Syntax> {
        if depth > MAX_DEPTH {
            return Err("exceeded max depth".to_owned());
        }
        match self.reader.peek()? {
            Next::Object => self.object(path, depth),
            Next::Array => self.list(path, depth),
            Next::String => Ok(self.reader.string()?.into()),
            Next::Number => number(self.reader.number()?),
            Next::Bool | Next::Null => Ok(self.reader.literal()?.into()),
        }
    }

    fn list(&mut self, path: &Path<'_>, depth: usize) -> Result<Value, Syntax> {
        self.reader.enter()?;
        let mut list = Vec::new();
        while self.reader.element(list.is_empty())? {
            list.push(self.value(&path.index(list.len()), depth + 1)?);
        }
        Ok(Value::Array(list))
    }

    fn object(&mut self, path: &Path<'_>, depth: usize) -> Result<Value, Syntax> {
        self.reader.enter()?;
        let mut object = Map::new();
        while let Some(key) = self.reader.key(object.is_empty())? {
            let path = path.field(&key);
            if object.contains_key(&*key) && self.repeated.len() < MAX_REPEATED {
                let path = path.to_string();
                if !self.repeated.contains(&path) {
                    self.repeated.push(path);
                }
            }
            let value = self.value(&path, depth + 1)?;
            object.insert(key.into_owned(), value);
        }
        Ok(Value::Object(object))
    }
}

/// Go's server has integers of 64 bits with a sign, and floats for all other numbers.
fn number(text: &str) -> Result<Value, Syntax> {
    if let Ok(integer) = text.parse::<i64>() {
        return Ok(integer.into());
    }
    let number = text.parse::<f64>().ok().filter(|number| number.is_finite());
    number.map(float).ok_or_else(|| {
        format!("json: cannot unmarshal number {text} into Go value of type float64")
    })
}

/// A whole number prints without a point, so it comes back as an integer.
fn float(number: f64) -> Value {
    const LIMIT: f64 = 9_223_372_036_854_775_808.0;
    if number.trunc() == number && (-LIMIT..LIMIT).contains(&number) {
        return Value::from(number as i64);
    }
    Number::from_f64(number).map_or(Value::Null, Value::Number)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn numbers_come_out_as_go_keeps_them() {
        let text = "[1, 1.0, 1.5, -0.0, 1e3, 9223372036854775807, 9223372036854775808]";
        let (value, repeated) = read(text).expect("reads");
        assert_eq!(value, json!([1, 1, 1.5, 0, 1000, i64::MAX, 9223372036854775808.0]));
        assert!(repeated.is_empty());
    }

    #[test]
    fn repeated_fields_are_told_and_the_last_counts() {
        let text = r#"{"a": 1, "b": [{"c": 1, "c": 2, "c": 3}], "a": {"x": 1}}"#;
        let (value, repeated) = read(text).expect("reads");
        assert_eq!(value, json!({"a": {"x": 1}, "b": [{"c": 3}]}));
        assert_eq!(repeated, ["b[0].c", "a"]);
    }

    #[test]
    fn what_go_takes_is_taken_and_what_it_refuses_is_named() {
        assert_eq!(read(r#""\ud800""#), Ok((json!("\u{fffd}"), Vec::new())));
        let why = "json: cannot unmarshal number 1e999 into Go value of type float64";
        assert_eq!(read("[1e999]"), Err(why.to_owned()));
    }

    #[test]
    fn nesting_is_bounded() {
        for brackets in ["[]", "{}"] {
            let (open, close) = brackets.split_at(1);
            let open = if open == "{" { "{\"a\":" } else { open };
            let deep = open.repeat(10_000) + "1" + &close.repeat(10_000);
            assert!(read(&deep).is_err());
        }
    }
}
