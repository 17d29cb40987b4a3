//! YAML and JSON texts as trees, with the values that kubectl has for them: YAML 1.1 as go-yaml
//! reads it (`yes` and `on` are booleans, `0644` is an octal number), and numbers as Go's JSON
//! writes them (`3.0` and `1e0` are whole numbers).

mod duplicates;

use std::fmt;

use serde::de::{DeserializeOwned, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Number, Value};
use skiff_proto::Timestamp;

use crate::phrases::Limit;

/// What both readers of trees stop at, so that no tree is too deep to be walked or sent.
const MAX_DEPTH: usize = 100;
/// Values and events of one text: some 100 bytes of memory each.
const MAX_YAML_NODES: usize = 4_000_000;
const MAX_YAML_NODES_OF_REQUEST: usize = 500_000;
const MAX_YAML_EVENTS: usize = 16_000_000;
/// What anchors keep for their aliases. A text of few lines can ask for billions.
const MAX_ANCHORED_EVENTS: usize = 200_000;

/// What happens to a key that stands twice in one object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Duplicates {
    Refused,
    LastWins,
}

pub fn from_yaml(text: &str, duplicates: Duplicates) -> Result<Value, String> {
    yaml_1_1(text, duplicates, MAX_YAML_NODES)
}

/// The same for a server: a request holds one object, where a file may hold a list of thousands.
/// The last of a duplicate key counts, and the second result has a message for each such key.
pub fn from_yaml_of_request(text: &str) -> Result<(Value, Vec<String>), String> {
    const MAX_NODES: usize = MAX_YAML_NODES_OF_REQUEST;
    if let Ok(value) = yaml_1_1(text, Duplicates::Refused, MAX_NODES) {
        return Ok((value, Vec::new()));
    }
    let value = yaml_1_1(text, Duplicates::LastWins, MAX_NODES)?;
    let marked = marked(text, false);
    let source = marked.as_ref().map_or(text, |(text, _)| text);
    let options = parser_options(Duplicates::LastWins, Booleans::Yaml11, MAX_NODES);
    let found: Vec<duplicates::DuplicateKeys> =
        serde_saphyr::from_multiple_with_options(source, options)
            .map_err(|error| yaml_error(&error, text))?;
    let unmarked = |message: String| match &marked {
        Some((_, mark)) => message.replace(&mark.escape_unicode().to_string(), ""),
        None => message,
    };
    Ok((value, found.into_iter().flat_map(|keys| keys.0).map(unmarked).collect()))
}

fn yaml_1_1(text: &str, duplicates: Duplicates, max_nodes: usize) -> Result<Value, String> {
    match duplicates {
        Duplicates::Refused => yaml::<true>(text, Booleans::Yaml11, max_nodes),
        Duplicates::LastWins => yaml::<false>(text, Booleans::Yaml11, max_nodes),
    }
}

/// As kustomize reads resources: `yes`, `on` and `n` are texts, a date is a moment, and no key
/// stands twice.
pub fn from_yaml_1_2(text: &str) -> Result<Value, String> {
    yaml::<true>(text, Booleans::Yaml12, MAX_YAML_NODES)
}

/// Which words are booleans.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Booleans {
    /// `true`, `yes`, `on`, `y` and their opposites
    Yaml11,
    /// `true` and `false`
    Yaml12,
}

fn yaml<const STRICT: bool>(
    text: &str,
    booleans: Booleans,
    max_nodes: usize,
) -> Result<Value, String>
where
    Tree<STRICT>: DeserializeOwned,
{
    let has_moments = booleans == Booleans::Yaml12;
    match marked(text, has_moments) {
        None => parse::<STRICT>(text, booleans, max_nodes),
        Some((text, mark)) => match parse::<STRICT>(&text, booleans, max_nodes) {
            Ok(tree) if has_moments => Ok(without(mark, with_moments(mark, tree))),
            Ok(tree) => Ok(without(mark, tree)),
            Err(why) => Err(why.replace(mark, "")),
        },
    }
}

/// The parser takes `tRUE` for a boolean, `nULL` for nothing and `63e4000` for infinity, go-yaml takes
/// them for texts. Each such word gets a character in front that the text has nowhere else, and so do dates, if they are
/// looked for: within quotes a word begins with the quote. `None`: there is no such word.
fn marked(text: &str, dates: bool) -> Option<(String, char)> {
    let ends = |c: char| c.is_whitespace() || "[]{},:".contains(c);
    let is_special = |word: &str| {
        is_of_mixed_case(word) || is_beyond_numbers(word) || dates && begins_with_date(word)
    };
    if !text.split(ends).any(is_special) {
        return None;
    }
    let mark = ('\u{e000}'..='\u{f8ff}').find(|mark| !text.contains(*mark))?;
    let mut marked = String::with_capacity(text.len() + 16);
    for part in text.split_inclusive(ends) {
        if is_special(part.trim_end_matches(ends)) {
            marked.push(mark);
        }
        marked.push_str(part);
    }
    Some((marked, mark))
}

/// Neither `true` nor `True` nor `TRUE`, but the same letters.
fn is_of_mixed_case(word: &str) -> bool {
    const WORDS: [&str; 7] = ["true", "false", "yes", "no", "on", "off", "null"];
    let tail = word.get(1..).unwrap_or_default();
    let one_case = tail.bytes().all(|b| b.is_ascii_lowercase())
        || word.bytes().all(|b| b.is_ascii_uppercase());
    !one_case && WORDS.iter().any(|known| known.eq_ignore_ascii_case(word))
}

/// Such as the beginning of a commit's name.
fn is_beyond_numbers(word: &str) -> bool {
    word.contains(['e', 'E'])
        && word.starts_with(|c: char| c.is_ascii_digit() || "+-.".contains(c))
        && word.parse::<f64>().is_ok_and(f64::is_infinite)
}

fn begins_with_date(word: &str) -> bool {
    word.as_bytes().get(4) == Some(&b'-') && word.as_bytes()[..4].iter().all(u8::is_ascii_digit)
}

/// Marked texts that are moments, as RFC 3339 has them. An object's own annotations are texts
/// whatever they look like.
fn with_moments(mark: char, mut tree: Value) -> Value {
    fn each(mark: char, value: &mut Value) {
        match value {
            Value::String(text) => {
                if let Some(found) = text.strip_prefix(mark).and_then(moment) {
                    *text = found;
                }
            }
            Value::Array(items) => items.iter_mut().for_each(|item| each(mark, item)),
            Value::Object(fields) => fields.values_mut().for_each(|field| each(mark, field)),
            _ => {}
        }
    }
    let annotations = tree.pointer_mut("/metadata/annotations").map(Value::take);
    each(mark, &mut tree);
    if let Some(annotations) = annotations {
        tree["metadata"]["annotations"] = annotations;
    }
    tree
}

/// `2024-1-2`, `2024-01-02 3:04:05` and `2024-01-02T03:04:05+01:00` are moments of go-yaml's;
/// without a zone only where a space stands before the time.
fn moment(text: &str) -> Option<String> {
    let (date, time) = match text.find(['T', 't', ' ']) {
        Some(at) => (&text[..at], &text[at + 1..]),
        None => (text, "0:0:0Z"),
    };
    let time = match text.as_bytes().get(date.len()) {
        Some(b' ') => format!("{time}Z"),
        _ => time.to_owned(),
    };
    let (clock, zone) = time.split_at(time.find(['Z', '+', '-'])?);
    let (clock, fraction) = clock.split_once('.').unwrap_or((clock, ""));
    let two = |part: &str| matches!(part.len(), 1 | 2).then(|| format!("{part:0>2}"));
    let three = |text: &str, mark: char| -> Option<[String; 3]> {
        let parts: Vec<&str> = text.split(mark).collect();
        let [first, second, third] = parts.as_slice() else { return None };
        let first = if mark == '-' { (*first).to_owned() } else { two(first)? };
        Some([first, two(second)?, two(third)?])
    };
    let (date, clock) = (three(date, '-')?.join("-"), three(clock, ':')?.join(":"));
    let fraction = fraction.trim_end_matches('0');
    let dot = if fraction.is_empty() { "" } else { "." };
    let zone = if matches!(zone, "+00:00" | "-00:00") { "Z" } else { zone };
    let moment = format!("{date}T{clock}{dot}{fraction}{zone}");
    // February has no 30th.
    Timestamp::parse(&moment).map(|_| moment)
}

fn without(mark: char, tree: Value) -> Value {
    match tree {
        Value::String(text) => text.replace(mark, "").into(),
        Value::Array(items) => items.into_iter().map(|item| without(mark, item)).collect(),
        Value::Object(fields) => {
            let fields = fields.into_iter();
            fields.map(|(key, value)| (key.replace(mark, ""), without(mark, value))).collect()
        }
        other => other,
    }
}

fn parser_options(
    duplicates: Duplicates,
    booleans: Booleans,
    max_nodes: usize,
) -> serde_saphyr::Options {
    use serde_saphyr::{DuplicateKeyPolicy, budget, options};
    options! {
        legacy_octal_numbers: true,
        // Comments that the parser keeps count against a limit of 32 in a row.
        emit_comments: false,
        strict_booleans: booleans == Booleans::Yaml12,
        budget: budget! {
            max_depth: MAX_DEPTH,
            max_nodes: max_nodes,
            max_events: MAX_YAML_EVENTS,
            max_recorded_anchor_events: MAX_ANCHORED_EVENTS,
            // The limits above also count what aliases expand to.
            enforce_alias_anchor_ratio: false,
        },
        duplicate_keys: match duplicates {
            Duplicates::Refused => DuplicateKeyPolicy::Error,
            Duplicates::LastWins => DuplicateKeyPolicy::LastWins,
        },
    }
}

fn parse<const STRICT: bool>(
    text: &str,
    booleans: Booleans,
    max_nodes: usize,
) -> Result<Value, String>
where
    Tree<STRICT>: DeserializeOwned,
{
    let duplicates = if STRICT { Duplicates::Refused } else { Duplicates::LastWins };
    let options = parser_options(duplicates, booleans, max_nodes);
    // This skips empty documents, such as the one after a trailing `---`.
    let read: Result<Vec<Tree<STRICT>>, _> =
        serde_saphyr::from_multiple_with_options(text, options);
    if booleans == Booleans::Yaml11
        && let Err(error) = &read
        && let serde_saphyr::Error::DuplicateMappingKey { key: Some(key), location } =
            error.without_snippet()
    {
        let line = location.line();
        return Err(format!(
            "yaml: unmarshal errors:\n  line {line}: key {key:?} already set in map"
        ));
    }
    let mut documents = read.map_err(|error| {
        let error = yaml_error(&error, text);
        // Replaces serde-saphyr's text for its limits with that of go-yaml.
        match Limit::find(&error) {
            Some(Limit::Aliases) => "yaml: document contains excessive aliasing".to_owned(),
            Some(Limit::Depth) => format!("yaml: exceeded max depth of {MAX_DEPTH}"),
            Some(Limit::Nodes) => {
                format!("yaml: the document has more than {max_nodes} keys and values")
            }
            None => error,
        }
    })?;
    if documents.len() > 1 {
        return Err("yaml: found a second document where one was expected".to_owned());
    }
    Ok(documents.pop().map_or(Value::Null, |tree| tree.0))
}

/// Describes a parser error with its line and column. It quotes no value, which may be a secret.
pub fn yaml_error(error: &serde_saphyr::Error, text: &str) -> String {
    use serde_saphyr::Error as Yaml;
    let mut cause = error;
    while let Yaml::AliasError { error, .. } | Yaml::WithSnippet { error, .. } = cause {
        cause = error;
    }
    let at = error.location().map(|at| format!(" at line {}, column {}", at.line(), at.column()));
    let at = at.unwrap_or_default();
    // A web page leaves these in copied text. The parser may notice only on the next line.
    let lines = text.lines().zip(1..=error.location().map_or(0, |at| at.line()));
    let no_break =
        lines.filter(|(line, _)| line.contains(":\u{a0}") || line.starts_with('\u{a0}')).last();
    let hint = no_break.map(|(_, line)| format!("; replace the no-break space in line {line}"));
    let problem = match cause {
        Yaml::UnsupportedTag { .. } => format!("unsupported tag{at}: put the value in quotes"),
        Yaml::NonFiniteFloat { .. } => format!("unsupported number{at}: put the value in quotes"),
        Yaml::SerdeInvalidType { expected, .. } | Yaml::SerdeInvalidValue { expected, .. } => {
            format!("expected {expected}{at}")
        }
        _ => cause.to_string().replace(", set DuplicateKeyPolicy in Options if acceptable", ""),
    };
    problem + &hint.unwrap_or_default()
}

/// A value as YAML. Long lines stay whole, so that they can be searched.
pub fn to_yaml(value: &Value) -> Result<String, String> {
    let options = serde_saphyr::ser_options! { folded_wrap_chars: usize::MAX };
    let written = serde_saphyr::to_string_with_options(value, options);
    let mut text = written.map_err(|error| error.to_string())?;
    if !text.ends_with('\n') {
        text.push('\n');
    }
    Ok(text)
}

/// JSON values one after the other, each with where it ends; the first fault is the last item.
pub fn json_stream(text: &str, duplicates: Duplicates) -> Vec<Result<Value, serde_json::Error>> {
    match duplicates {
        Duplicates::Refused => stream::<true>(text),
        Duplicates::LastWins => stream::<false>(text),
    }
}

fn stream<const STRICT: bool>(text: &str) -> Vec<Result<Value, serde_json::Error>> {
    let values = serde_json::Deserializer::from_str(text).into_iter::<Tree<STRICT>>();
    values.map(|value| value.map(|tree| tree.0)).collect()
}

/// A tree; `STRICT`: a key that stands twice is a fault.
struct Tree<const STRICT: bool>(Value);

impl<'de, const STRICT: bool> serde::Deserialize<'de> for Tree<STRICT> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Reader::<STRICT>).map(Self)
    }
}

struct Reader<const STRICT: bool>;

impl<'de, const STRICT: bool> Visitor<'de> for Reader<STRICT> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_bool<E: Error>(self, on: bool) -> Result<Value, E> {
        Ok(on.into())
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<Value, E> {
        Ok(number.into())
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Value, E> {
        Ok(number.into())
    }

    fn visit_i128<E: Error>(self, number: i128) -> Result<Value, E> {
        self.visit_f64(number as f64)
    }

    fn visit_u128<E: Error>(self, number: u128) -> Result<Value, E> {
        self.visit_f64(number as f64)
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<Value, E> {
        float(number).ok_or_else(|| E::custom(format!("unsupported value: {number}")))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Value, E> {
        Ok(text.into())
    }

    fn visit_string<E: Error>(self, text: String) -> Result<Value, E> {
        Ok(text.into())
    }

    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_none<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, inner: D) -> Result<Value, D::Error> {
        inner.deserialize_any(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        while let Some(Tree::<STRICT>(value)) = access.next_element()? {
            list.push(value);
        }
        Ok(Value::Array(list))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Value, A::Error> {
        let mut map = Map::new();
        while let Some(Tree::<STRICT>(key)) = access.next_key()? {
            let key = key_text(key).map_err(A::Error::custom)?;
            let Tree::<STRICT>(value) = access.next_value()?;
            if STRICT && map.contains_key(&key) {
                return Err(A::Error::custom(format!("key {key:?} already set in map")));
            }
            map.insert(key, value);
        }
        Ok(Value::Object(map))
    }
}

/// A number as Go writes it into JSON; `None`: it has no such form.
pub(crate) fn float(number: f64) -> Option<Value> {
    // Whole numbers have no exponent below 1e21; larger ones than these fit no integer here.
    const INTEGERS: f64 = 18_446_744_073_709_551_616.0;
    if number.fract() == 0.0 && number.abs() < INTEGERS {
        let whole = number as i128;
        return Some(match i64::try_from(whole) {
            Ok(whole) => whole.into(),
            Err(_) => u64::try_from(whole).map_or_else(|_| number.into(), Value::from),
        });
    }
    Number::from_f64(number).map(Value::Number)
}

/// Keys are texts in JSON; numbers and booleans become theirs.
fn key_text(key: Value) -> Result<String, String> {
    match key {
        Value::String(text) => Ok(text),
        Value::Number(number) => Ok(number.to_string()),
        Value::Bool(on) => Ok(on.to_string()),
        Value::Null => Err("unsupported map key: null".to_owned()),
        _ => Err("invalid map key: a list or a map".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn yaml(text: &str) -> Result<Value, String> {
        from_yaml(text, Duplicates::Refused)
    }

    /// Each as kubectl 1.32 prints it with `create --dry-run=client -o json`.
    #[test]
    fn scalars_mean_what_they_mean_to_kubectl() {
        for (text, value) in [
            ("0644", json!(420)),
            ("0o644", json!(420)),
            ("0x1F", json!(31)),
            ("-0x10", json!(-16)),
            ("0b11", json!(3)),
            ("-012", json!(-10)),
            ("00", json!(0)),
            ("007", json!(7)),
            ("0_7", json!(7)),
            ("08", json!(8)),
            ("1_000", json!(1000)),
            ("+1", json!(1)),
            ("-0", json!(0)),
            ("yes", json!(true)),
            ("Yes", json!(true)),
            ("TRUE", json!(true)),
            ("Off", json!(false)),
            ("n", json!(false)),
            ("y", json!(true)),
            ("tRUE", json!("tRUE")),
            ("yES", json!("yES")),
            ("oN", json!("oN")),
            ("nULL", json!("nULL")),
            ("\"yes\"", json!("yes")),
            ("'0644'", json!("0644")),
            ("~", json!(null)),
            ("Null", json!(null)),
            ("NULL", json!(null)),
            ("", json!(null)),
            ("1.5", json!(1.5)),
            ("1.10", json!(1.1)),
            ("3.0", json!(3)),
            ("1e0", json!(1)),
            ("1E3", json!(1000)),
            ("1e+3", json!(1000)),
            ("1.5e3", json!(1500)),
            (".5", json!(0.5)),
            ("+.5", json!(0.5)),
            ("5.", json!(5)),
            ("0.", json!(0)),
            ("1e-7", json!(1e-7)),
            ("1e21", json!(1e21)),
            ("63e4000", json!("63e4000")),
            ("9223372036854775807", json!(9_223_372_036_854_775_807_i64)),
            ("123456789012345678901234567890", json!(1.234_567_890_123_456_8e29)),
            ("12:30:45", json!("12:30:45")),
            ("1:20", json!("1:20")),
            ("2024-01-02", json!("2024-01-02")),
            ("1.2.3", json!("1.2.3")),
            ("100m", json!("100m")),
            ("1e", json!("1e")),
            ("e1", json!("e1")),
            ("0x", json!("0x")),
            ("0b", json!("0b")),
            ("_1", json!("_1")),
            ("+", json!("+")),
            (".", json!(".")),
            ("=", json!("=")),
            ("!!str 1", json!("1")),
            ("!!int \"3\"", json!(3)),
            ("!!float 3", json!(3)),
            ("!!binary aGk=", json!("hi")),
            ("!foo bar", json!("bar")),
        ] {
            let read = yaml(&format!("a: {text}\n")).expect(text);
            assert_eq!(read["a"], value, "{text}");
        }
        for text in [".inf", ".nan", "- 1", "*nope"] {
            assert!(yaml(&format!("a: {text}\n")).is_err(), "{text}");
        }
    }

    /// As `kubectl kustomize` prints them.
    #[test]
    fn kustomize_keeps_words_that_are_booleans_for_kubectl() {
        let text = "{a: n, b: y, c: yes, d: On, e: off, f: true, g: FALSE, h: tRUE, i: 0644, j: ~}";
        let expected = json!({"a": "n", "b": "y", "c": "yes", "d": "On", "e": "off", "f": true,
            "g": false, "h": "tRUE", "i": 420, "j": null});
        assert_eq!(from_yaml_1_2(text), Ok(expected));
        assert!(from_yaml_1_2("{a: 1, a: 2}").is_err());
    }

    #[test]
    fn words_of_mixed_case_stay_as_they_are_everywhere() {
        let text = "tRUE: [yES, \"nO\", a oN b]\nx: |\n  fALSE\n   \u{e000}\n# nULL\nz: {nO: no}\n";
        let expected = json!({"tRUE": ["yES", "nO", "a oN b"], "x": "fALSE\n \u{e000}\n",
            "z": {"nO": false}});
        assert_eq!(yaml(text), Ok(expected));
        let error = yaml("a: tRUE\na: [oN\n").expect_err("broken");
        assert!(!error.contains('\u{e000}'), "{error}");
    }

    #[test]
    fn keys_are_texts() {
        let read = yaml("{1: a, true: b, yes: c, 0x10: d, 1e3: e, a:1}");
        // `yes` and `true` are one key.
        assert!(read.is_err(), "{read:?}");
        let read = yaml("{1: a, yes: c, 0x10: d, 1e3: e, 1.5: f, a:1}").expect("reads");
        let expected =
            json!({"1": "a", "true": "c", "16": "d", "1000": "e", "1.5": "f", "a:1": null});
        assert_eq!(read, expected);
        for text in ["{null: x}", "{[1]: x}", "{? {x: 1} : 2}"] {
            assert!(yaml(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_key_that_stands_twice() {
        for text in ["a: 1\na: 2\n", "{\"a\": 1, \"a\": 2}", "b: [{a: 1, a: 2}]"] {
            let error = yaml(text).expect_err(text);
            assert!(error.contains('a') && !error.contains("Policy"), "{error}");
            assert!(from_yaml(text, Duplicates::LastWins).is_ok(), "{text}");
        }
        let mut read = json_stream("{\"a\": 1, \"a\": 2}", Duplicates::Refused);
        let error = read.remove(0).expect_err("refused").to_string();
        assert!(error.starts_with("key \"a\" already set in map"), "{error}");
        let mut read = json_stream("{\"a\": 1, \"a\": 2}", Duplicates::LastWins);
        assert_eq!(read.remove(0).expect("reads"), json!({"a": 2}));
    }

    #[test]
    fn texts_that_repeat_themselves_without_end_are_refused() {
        let mut text = "a: &a [lol, lol, lol, lol, lol, lol, lol, lol, lol]\n".to_owned();
        for (before, name) in ('a'..='h').zip('b'..='i') {
            let aliases = vec![format!("*{before}"); 9].join(", ");
            text.push_str(&format!("{name}: &{name} [{aliases}]\n"));
        }
        let refused = from_yaml(&text, Duplicates::LastWins);
        assert_eq!(refused, Err("yaml: document contains excessive aliasing".to_owned()));
    }

    /// What kubectl 1.33 makes of them (kustomize 5.6).
    #[test]
    fn dates_are_moments_to_kustomize_alone() {
        for (written, read) in [
            ("2024-1-2", "2024-01-02T00:00:00Z"),
            ("2024-01-02 # so", "2024-01-02T00:00:00Z"),
            ("2024-01-02 3:04:05.50", "2024-01-02T03:04:05.5Z"),
            ("2024-01-02t03:04:05.123456789+02:00", "2024-01-02T03:04:05.123456789+02:00"),
            ("2024-01-02T03:04:05", "2024-01-02T03:04:05"),
            ("2024-02-30", "2024-02-30"),
            ("'2024-01-02'", "2024-01-02"),
            ("on 2024-01-02", "on 2024-01-02"),
        ] {
            let text = format!("metadata: {{annotations: {{a: 2024-1-2}}}}\nk: {written}");
            let expected = json!({"metadata": {"annotations": {"a": "2024-1-2"}}, "k": read});
            assert_eq!(from_yaml_1_2(&text), Ok(expected));
        }
        assert_eq!(yaml("2024-01-02"), Ok(json!("2024-01-02")));
    }

    #[test]
    fn anchors_merges_tabs_and_block_texts() {
        let text = "a: &x {k: v}\nb: *x\nc: {<<: *x, l: w}\nd: |\n  one\n  two\ne: >-\n  one\n  two\nf:\t1\ng: 'x\ty'\n";
        let expected = json!({"a": {"k": "v"}, "b": {"k": "v"}, "c": {"k": "v", "l": "w"},
            "d": "one\ntwo\n", "e": "one two", "f": 1, "g": "x\ty"});
        assert_eq!(yaml(text).expect("reads"), expected);
        let merged = yaml("{<<: [{a: 1}, {a: 3, b: 4}], c: 5}").expect("reads");
        assert_eq!(merged, json!({"a": 1, "b": 4, "c": 5}));
        for text in ["a:\n\tb: 1\n", "a: |\n\tx\n"] {
            assert!(yaml(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn numbers_of_json() {
        for (text, value) in [
            ("3.0", json!(3)),
            ("1e0", json!(1)),
            ("1e21", json!(1e21)),
            ("-0", json!(0)),
            ("0.1", json!(0.1)),
            ("9007199254740993", json!(9_007_199_254_740_993_i64)),
        ] {
            let read = json_stream(text, Duplicates::Refused).remove(0).expect(text);
            assert_eq!(read.to_string(), value.to_string(), "{text}");
        }
    }

    #[test]
    fn a_tree_has_a_greatest_depth() {
        for (open, close) in [("[", "]"), ("{a: ", "}")] {
            let nested = |depth: usize| format!("{}{}", open.repeat(depth), close.repeat(depth));
            assert!(yaml(&nested(50)).is_ok());
            assert!(yaml(&nested(10_000)).is_err());
        }
        let deep = "[".repeat(10_000);
        assert!(json_stream(&deep, Duplicates::Refused).remove(0).is_err());
    }

    #[test]
    fn any_number_of_comment_lines_may_precede_an_entry() {
        let comments = "# - ../optional\n".repeat(500);
        let text = format!("list:\n{comments}- a\nmap:\n{comments}  k: [\n{comments}  1]\n");
        assert_eq!(yaml(&text), Ok(json!({"list": ["a"], "map": {"k": [1]}})));
    }

    #[test]
    fn one_anchor_may_have_many_aliases() {
        let text = format!("- &name x\n{}", "- *name\n".repeat(500));
        assert_eq!(yaml(&text), Ok(json!(vec!["x"; 501])));
    }

    #[test]
    fn a_second_document_is_named() {
        let expected = "yaml: found a second document where one was expected";
        assert_eq!(yaml("a: 1\n---\nb: 2\n"), Err(expected.to_owned()));
        assert_eq!(yaml("---\na: 1\n---\n"), Ok(json!({"a": 1})));
    }
}
