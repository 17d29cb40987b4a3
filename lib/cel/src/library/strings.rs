//! Functions of strings, and regular expressions. Indexes count characters, not bytes.

use std::sync::Arc;

use super::Cost::{Match, Scan, ScanSecond, Search};
use super::{Function, UNIT};
use crate::context::Context;
use crate::error::{EvalError, Result};
use crate::syntax::Regex;
use crate::value::Value;

/// The patterns that one evaluation keeps compiled, besides its literals.
const MAX_CACHED_REGEXES: usize = 16;

pub(super) const FUNCTIONS: &[Function] = &[
    ("string.contains(string) -> bool", Search, |_, a| {
        Ok(a[0].as_str()?.contains(a[1].as_str()?).into())
    }),
    ("string.startsWith(string) -> bool", ScanSecond, |_, a| {
        Ok(a[0].as_str()?.starts_with(a[1].as_str()?).into())
    }),
    ("string.endsWith(string) -> bool", ScanSecond, |_, a| {
        Ok(a[0].as_str()?.ends_with(a[1].as_str()?).into())
    }),
    ("string.charAt(int) -> string", UNIT, |cx, a| {
        let text = a[0].as_str()?;
        let rest = &text[byte_offset(cx, text, a[1].as_int()?)?..];
        cx.string(&rest[..rest.chars().next().map_or(0, char::len_utf8)])
    }),
    ("string.indexOf(string) -> int", Scan(1), index_of),
    ("string.indexOf(string, int) -> int", Scan(1), index_of),
    ("string.lastIndexOf(string) -> int", Scan(1), last_index_of),
    ("string.lastIndexOf(string, int) -> int", Scan(1), last_index_of),
    ("string.lowerAscii() -> string", Scan(1), |cx, a| {
        cx.string(&a[0].as_str()?.to_ascii_lowercase())
    }),
    ("string.upperAscii() -> string", Scan(1), |cx, a| {
        cx.string(&a[0].as_str()?.to_ascii_uppercase())
    }),
    ("string.trim() -> string", Scan(1), |cx, a| cx.string(a[0].as_str()?.trim())),
    ("string.replace(string, string) -> string", Scan(2), replace),
    ("string.replace(string, string, int) -> string", Scan(2), replace),
    ("string.split(string) -> list<string>", Scan(2), split),
    ("string.split(string, int) -> list<string>", Scan(2), split),
    ("string.substring(int) -> string", Scan(1), substring),
    ("string.substring(int, int) -> string", Scan(1), substring),
    ("list<string>.join() -> string", UNIT, join),
    ("list<string>.join(string) -> string", UNIT, join),
    ("strings.quote(string) -> string", Scan(1), quote),
    ("jsonpatch.escapeKey(string) -> string", Scan(1), |cx, a| {
        cx.string(&a[0].as_str()?.replace('~', "~0").replace('/', "~1"))
    }),
    ("string.matches(string) -> bool", Match, matches),
    ("matches(string, string) -> bool", UNIT, matches),
    ("string.find(string) -> string", Match, |cx, a| {
        let regex = regex(cx, a, "Illegal regex: ")?;
        cx.string(regex.find_all(a[0].as_str()?).next().unwrap_or_default())
    }),
    ("string.findAll(string) -> list<string>", Match, find_all),
    ("string.findAll(string, int) -> list<string>", Match, find_all),
];

fn out_of_range(index: i64) -> EvalError {
    EvalError::new(format!("index out of range: {index}"))
}

/// Where the character at `index` starts. The end of the text is a valid index.
fn byte_offset(cx: &mut Context, text: &str, index: i64) -> Result<usize> {
    let count = usize::try_from(index).map_err(|_| out_of_range(index))?;
    cx.work(count.min(text.len()) / 8)?;
    let mut offsets = text.char_indices().map(|(offset, _)| offset).chain([text.len()]);
    offsets.nth(count).ok_or_else(|| out_of_range(index))
}

fn char_index(text: &str, offset: Option<usize>) -> Value<'static> {
    Value::Int(offset.map_or(-1, |offset| text[..offset].chars().count() as i64))
}

/// The byte at which a search starts, or `None` if that is past the last character.
fn search_start(cx: &mut Context, text: &str, index: i64) -> Result<Option<usize>> {
    if index >= text.chars().count() as i64 {
        Ok(None)
    } else {
        byte_offset(cx, text, index).map(Some)
    }
}

fn index_of<'a>(cx: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    let (text, wanted) = (args[0].as_str()?, args[1].as_str()?);
    let index = args.get(2).map_or(Ok(0), Value::as_int)?;
    if wanted.is_empty() {
        return Ok(Value::Int(index));
    }
    let start = search_start(cx, text, index)?;
    Ok(char_index(text, start.and_then(|start| Some(start + text[start..].find(wanted)?))))
}

fn last_index_of<'a>(cx: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    let (text, wanted) = (args[0].as_str()?, args[1].as_str()?);
    let Some(index) = args.get(2) else { return Ok(char_index(text, text.rfind(wanted))) };
    if wanted.is_empty() {
        return Ok(index.clone());
    }
    let found = search_start(cx, text, index.as_int()?)?.and_then(|last_start| {
        let limit = (last_start + wanted.len()).min(text.len());
        let end = (0..=limit).rev().find(|end| text.is_char_boundary(*end))?;
        text[..end].rfind(wanted)
    });
    Ok(char_index(text, found))
}

/// An optional argument that limits a count. A negative one is no limit.
fn limit(argument: Option<&Value<'_>>) -> Result<usize> {
    Ok(usize::try_from(argument.map_or(Ok(-1), Value::as_int)?).unwrap_or(usize::MAX))
}

fn replace<'a>(cx: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    let (text, old, new) = (args[0].as_str()?, args[1].as_str()?, args[2].as_str()?);
    let count = text.matches(old).take(limit(args.get(3))?).count();
    cx.allocate(count.saturating_mul(new.len()))?;
    cx.string(&text.replacen(old, new, count))
}

fn split<'a>(cx: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    let (text, separator, limit) = (args[0].as_str()?, args[1].as_str()?, limit(args.get(2))?);
    if !separator.is_empty() {
        return cx.strings(text.splitn(limit, separator));
    }
    cx.strings(text.char_indices().take(limit).enumerate().map(|(index, (start, c))| {
        if index + 1 == limit { &text[start..] } else { &text[start..start + c.len_utf8()] }
    }))
}

fn substring<'a>(cx: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    let (text, start) = (args[0].as_str()?, args[1].as_int()?);
    let end = args.get(2).map(Value::as_int).transpose()?;
    if let Some(end) = end.filter(|end| start > *end) {
        return Err(EvalError::new(format!("invalid substring range. start: {start}, end: {end}")));
    }
    let start = byte_offset(cx, text, start)?;
    let end = end.map_or(Ok(text.len()), |end| byte_offset(cx, text, end))?;
    cx.string(&text[start..end])
}

fn join<'a>(cx: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    let separator = args.get(1).map_or(Ok(""), Value::as_str)?;
    let items = args[0].as_list()?.to_vec(cx)?;
    let mut texts = Vec::with_capacity(items.len());
    for item in &items {
        cx.allocate(item.size() + separator.len())?;
        let invalid = |_| EvalError::new(format!("join: invalid input: {item}"));
        texts.push(item.as_str().map_err(invalid)?);
    }
    cx.string(&texts.join(separator))
}

fn quote<'a>(cx: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    let mut quoted = String::from('"');
    for c in args[0].as_str()?.chars() {
        match c {
            '\x07'..='\r' => quoted.extend(['\\', b"abtnvfr"[c as usize - 7].into()]),
            '\\' | '"' => quoted.extend(['\\', c]),
            _ => quoted.push(c),
        }
    }
    cx.string(&(quoted + "\""))
}

/// The pattern in the second argument, after accounting for one search of the first.
fn regex(cx: &mut Context, args: &[Value<'_>], error_prefix: &str) -> Result<Arc<Regex>> {
    let regex = match &args[1] {
        Value::Regex(regex) => regex.clone(),
        pattern => compile(cx, pattern.as_str()?, error_prefix)?,
    };
    cx.work(regex.search_work(args[0].size()))?;
    Ok(regex)
}

fn compile(cx: &mut Context, pattern: &str, error_prefix: &str) -> Result<Arc<Regex>> {
    if let Some(regex) = cx.regexes.get(pattern) {
        return Ok(regex.clone());
    }
    cx.work(pattern.len())?;
    cx.work(Regex::compile_work(pattern))?;
    let regex =
        Regex::new(pattern).map_err(|error| EvalError::new(format!("{error_prefix}{error}")))?;
    if cx.regexes.len() == MAX_CACHED_REGEXES {
        cx.regexes.pop_last();
    }
    Ok(cx.regexes.entry(pattern.to_owned()).or_insert(Arc::new(regex)).clone())
}

fn matches<'a>(cx: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    Ok(regex(cx, args, "")?.is_match(args[0].as_str()?).into())
}

fn find_all<'a>(cx: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    let (regex, text) = (regex(cx, args, "Illegal regex: ")?, args[0].as_str()?);
    let mut found = Vec::new();
    for part in regex.find_all(text).take(limit(args.get(2))?) {
        // At worst, each search reads the rest of the text, which is half of it on average.
        cx.work(1 + regex.search_work(text.len()) / 2)?;
        found.push(part);
    }
    cx.strings(found)
}
