//! Splits an expression into tokens.

use crate::error::Issue;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Word,
    Number,
    /// A string or bytes literal, with its prefix and quotes.
    Quoted,
    Symbol,
    End,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Token<'s> {
    pub kind: Kind,
    pub text: &'s str,
    pub offset: usize,
}

/// The last token is [`Kind::End`].
pub(super) fn tokenize(source: &str) -> Result<Vec<Token<'_>>, Issue> {
    let (mut tokens, mut rest) = (Vec::new(), source);
    loop {
        rest = rest.trim_start_matches([' ', '\t', '\r', '\n', '\x0c']);
        if rest.starts_with("//") {
            rest = rest.trim_start_matches(|c| c != '\n');
            continue;
        }
        let offset = source.len() - rest.len();
        if rest.is_empty() {
            tokens.push(Token { kind: Kind::End, text: "<EOF>", offset });
            return Ok(tokens);
        }
        let Some((kind, length)) = next(rest) else {
            let is_quote = rest.starts_with(['"', '\'']);
            let shown = rest.chars().take(if is_quote { 80 } else { 1 });
            let text: String = shown.take_while(|c| *c != '\n').collect();
            let message = format!("Syntax error: token recognition error at: '{text}'");
            return Err(Issue { offset, message });
        };
        tokens.push(Token { kind, text: &rest[..length], offset });
        rest = &rest[length..];
    }
}

fn next(text: &str) -> Option<(Kind, usize)> {
    let bytes = text.as_bytes();
    let prefix = prefix_length(bytes);
    match bytes {
        _ if matches!(bytes.get(prefix), Some(b'"' | b'\'')) => {
            Some((Kind::Quoted, prefix + quoted_length(&bytes[prefix..], is_raw(&text[..prefix]))?))
        }
        [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => Some((Kind::Number, number_length(bytes))),
        [b'a'..=b'z' | b'A'..=b'Z' | b'_', ..] => {
            Some((Kind::Word, skip(bytes, 0, |b| b.is_ascii_alphanumeric() || *b == b'_')))
        }
        [b'=' | b'!' | b'<' | b'>', b'=', ..] | [b'&', b'&', ..] | [b'|', b'|', ..] => {
            Some((Kind::Symbol, 2))
        }
        [first, ..] if b"()[]{}.,:?+-*/%!<>".contains(first) => Some((Kind::Symbol, 1)),
        _ => None,
    }
}

fn skip(bytes: &[u8], start: usize, accepts: fn(&u8) -> bool) -> usize {
    start + bytes.iter().skip(start).take_while(|byte| accepts(byte)).count()
}

fn number_length(bytes: &[u8]) -> usize {
    let with_suffix = |end: usize| end + usize::from(matches!(bytes.get(end), Some(b'u' | b'U')));
    if matches!(bytes, [b'0', b'x', digit, ..] if digit.is_ascii_hexdigit()) {
        return with_suffix(skip(bytes, 2, u8::is_ascii_hexdigit));
    }
    let digits = |start| skip(bytes, start, u8::is_ascii_digit);
    let whole = digits(0);
    let fraction = match bytes[whole..] {
        [b'.', b'0'..=b'9', ..] => digits(whole + 1),
        _ => whole,
    };
    match bytes[fraction..] {
        [b'e' | b'E', b'0'..=b'9', ..] | [b'e' | b'E', b'+' | b'-', b'0'..=b'9', ..] => {
            digits(fraction + 2)
        }
        _ if fraction == whole => with_suffix(whole),
        _ => fraction,
    }
}

fn prefix_length(bytes: &[u8]) -> usize {
    match bytes {
        [b'b' | b'B', b'r' | b'R', ..] => 2,
        [b'b' | b'B' | b'r' | b'R', ..] => 1,
        _ => 0,
    }
}

fn is_raw(prefix: &str) -> bool {
    prefix.ends_with(['r', 'R'])
}

fn quote_length(bytes: &[u8]) -> usize {
    if bytes.starts_with(b"'''") || bytes.starts_with(b"\"\"\"") { 3 } else { 1 }
}

fn quoted_length(bytes: &[u8], is_raw: bool) -> Option<usize> {
    let quote = &bytes[..quote_length(bytes)];
    let mut at = quote.len();
    while !bytes.get(at..)?.starts_with(quote) {
        at += match bytes.get(at)? {
            b'\n' | b'\r' if quote.len() == 1 => return None,
            b'\\' if !is_raw => 2,
            _ => 1,
        };
    }
    Some(at + quote.len())
}

/// The content of a [`Kind::Quoted`] token, or `None` if an escape is invalid.
pub(super) fn unquote(token: &str, is_bytes: bool) -> Option<Vec<u8>> {
    let (prefix, quoted) = token.split_at(prefix_length(token.as_bytes()));
    let quote = quote_length(quoted.as_bytes());
    let text = quoted[quote..quoted.len() - quote].replace("\r\n", "\n").replace('\r', "\n");
    if is_raw(prefix) {
        return Some(text.into_bytes());
    }
    let (mut content, mut rest) = (Vec::new(), text.as_str());
    while let Some((plain, escape)) = rest.split_once('\\') {
        content.extend(plain.bytes());
        let code = |digits: std::ops::Range<usize>, radix| {
            let text = escape.get(digits.clone()).filter(|text| !text.starts_with('+'))?;
            Some((u32::from_str_radix(text, radix).ok()?, digits.end))
        };
        let (code, length) = match escape.bytes().next()? {
            b'x' | b'X' => code(1..3, 16)?,
            b'u' if !is_bytes => code(1..5, 16)?,
            b'U' if !is_bytes => code(1..9, 16)?,
            b'0'..=b'3' => code(0..3, 8)?,
            same @ (b'\\' | b'\'' | b'"' | b'`' | b'?') => (same.into(), 1),
            // These are the control characters 7 to 13.
            letter => (7 + b"abtnvfr".iter().position(|known| *known == letter)? as u32, 1),
        };
        if is_bytes {
            content.push(u8::try_from(code).ok()?);
        } else {
            content.extend(char::from_u32(code)?.encode_utf8(&mut [0; 4]).bytes());
        }
        rest = &escape[length..];
    }
    content.extend(rest.bytes());
    Some(content)
}
