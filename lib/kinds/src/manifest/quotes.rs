//! `"it\'s"`: YAML has no such escape, go-yaml takes it, and published manifests have it.

/// The text with this escape undone in the quoted text that `refused` complains about; `None` if it
/// complains about something else. The parser says where the quotes begin, so nothing else changes.
pub fn without_escape(text: &str, refused: &str) -> Option<String> {
    if !crate::phrases::is_unknown_escape(refused) {
        return None;
    }
    let number = |name: &str| -> Option<usize> {
        let digits = refused.split_once(name)?.1.split(|c: char| !c.is_ascii_digit()).next()?;
        digits.parse::<usize>().ok()?.checked_sub(1)
    };
    let (line, column) = (number("line ")?, number("column ")?);
    let before: usize = text.split_inclusive('\n').take(line).map(str::len).sum();
    let quote = before + text[before..].char_indices().nth(column)?.0;
    let mut body = text[quote..].strip_prefix('"')?;
    let mut mended = text[..=quote].to_owned();
    let mut changed = false;
    while let Some(at) = body.find(['\\', '"']) {
        let (plain, rest) = body.split_at(at);
        mended.push_str(plain);
        if rest.starts_with('"') {
            body = rest;
            break;
        }
        let mut escape = rest.char_indices().skip(1);
        let (_, escaped) = escape.next()?;
        if escaped == '\'' {
            changed = true;
        } else {
            mended.push('\\');
        }
        mended.push(escaped);
        body = &rest[escape.next().map_or(rest.len(), |(next, _)| next)..];
    }
    mended.push_str(body);
    changed.then_some(mended)
}
