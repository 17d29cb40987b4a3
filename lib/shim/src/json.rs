//! Reads one string from a JSON document, without validating the rest.

use std::str::Chars;

/// The string at `path`, which has the keys of nested objects.
pub fn string_at(document: &str, path: &[&str]) -> Option<String> {
    let mut input = document.chars();
    // The current key of each open object. It is `None` for an array.
    let mut keys: Vec<Option<String>> = Vec::new();
    loop {
        match input.next()? {
            '{' | '[' => keys.push(None),
            '}' | ']' => drop(keys.pop()),
            '"' => {
                let text = take_string(&mut input)?;
                if input.as_str().trim_start().starts_with(':') {
                    *keys.last_mut()? = Some(text);
                } else if keys.iter().map(Option::as_deref).eq(path.iter().copied().map(Some)) {
                    return Some(text);
                }
            }
            _ => {}
        }
    }
}

fn take_string(input: &mut Chars) -> Option<String> {
    let mut text = String::new();
    loop {
        text.push(match input.next()? {
            '"' => return Some(text),
            '\\' => match input.next()? {
                'u' => {
                    let code = u32::from_str_radix(&input.take(4).collect::<String>(), 16).ok()?;
                    char::from_u32(code).unwrap_or(char::REPLACEMENT_CHARACTER)
                }
                other => "bfnrt".find(other).map_or(other, |at| b"\x08\x0c\n\r\t"[at].into()),
            },
            other => other,
        });
    }
}
