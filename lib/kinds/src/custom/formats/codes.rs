//! Numbers and codes of other trades.

fn all_digits(text: &str) -> bool {
    text.bytes().all(|b| b.is_ascii_digit())
}

/// Without the spaces and dashes that people write.
fn compact(text: &str) -> String {
    text.chars().filter(|c| !matches!(c, '-' | ' ' | '\t' | '\n' | '\r' | '\x0c')).collect()
}

pub(super) fn is_isbn10(text: &str) -> bool {
    let text = compact(text);
    let Some((head, last)) = text.is_ascii().then(|| text.split_at_checked(9)).flatten() else {
        return false;
    };
    if !all_digits(head) || !(last == "X" || last.len() == 1 && all_digits(last)) {
        return false;
    }
    let weighed: u32 = (1u32..).zip(head.bytes()).map(|(n, b)| n * u32::from(b - b'0')).sum();
    let check = if last == "X" { 10 } else { u32::from(last.as_bytes()[0] - b'0') };
    (weighed + 10 * check).is_multiple_of(11)
}

pub(super) fn is_isbn13(text: &str) -> bool {
    let text = compact(text);
    if text.len() != 13 || !all_digits(&text) {
        return false;
    }
    let weighed = |(at, b): (usize, u8)| u32::from(b - b'0') * if at % 2 == 0 { 1 } else { 3 };
    let sum: u32 = text.bytes().enumerate().map(weighed).sum();
    sum.is_multiple_of(10)
}

pub(super) fn is_credit_card(text: &str) -> bool {
    let digits: Vec<u32> = text.chars().filter_map(|c| c.to_digit(10)).collect();
    let number = digits.iter().fold(String::new(), |text, d| text + &d.to_string());
    let starts = |prefixes: &[&str]| prefixes.iter().any(|p| number.starts_with(p));
    let second = digits.get(1).copied().unwrap_or(0);
    let issued = match number.len() {
        13 => starts(&["4"]),
        14 => starts(&["300", "301", "302", "303", "304", "305", "36", "38"]),
        15 => starts(&["34", "37", "2131", "1800"]),
        16 => starts(&["4", "6011", "65", "35"]) || starts(&["5"]) && (1..=5).contains(&second),
        _ => false,
    };
    let luhn = |(at, digit): (usize, &u32)| match at % 2 {
        0 => *digit,
        _ => digit * 2 / 10 + digit * 2 % 10,
    };
    issued && digits.iter().rev().enumerate().map(luhn).sum::<u32>() % 10 == 0
}

pub(super) fn is_ssn(text: &str) -> bool {
    let bytes = text.as_bytes();
    let separator = |b: u8| b == b'-' || b == b' ';
    bytes.len() == 11
        && bytes.iter().enumerate().all(|(at, b)| match at {
            3 | 6 => separator(*b),
            _ => b.is_ascii_digit(),
        })
}

pub(super) fn is_hex_color(text: &str) -> bool {
    let digits = text.strip_prefix('#').unwrap_or(text);
    matches!(digits.len(), 3 | 6) && digits.bytes().all(|b| b.is_ascii_hexdigit())
}

pub(super) fn is_rgb_color(text: &str) -> bool {
    let inner = text.strip_prefix("rgb(").and_then(|rest| rest.strip_suffix(')'));
    let part = |part: &str| {
        let part = part.trim_matches([' ', '\t', '\n', '\r', '\x0c']);
        let plain = part == "0" || !part.starts_with('0');
        plain && (1..=3).contains(&part.len()) && all_digits(part) && part.parse::<u8>().is_ok()
    };
    inner.is_some_and(|inner| {
        let parts: Vec<&str> = inner.split(',').collect();
        parts.len() == 3 && parts.into_iter().all(part)
    })
}
