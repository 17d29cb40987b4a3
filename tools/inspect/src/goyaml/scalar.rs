//! How a text stands in YAML: whether it needs quotes, and which.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Style {
    Plain,
    Single,
    Double,
    Literal,
}

/// `key`: it has to stay on one line.
pub fn style(text: &str, key: bool) -> Style {
    let seen = Seen::of(text);
    if text.contains('\n') {
        return if key || !seen.block { Style::Double } else { Style::Literal };
    }
    if !is_text(text) {
        return Style::Double;
    }
    match (seen.plain, seen.single) {
        (true, _) => Style::Plain,
        (false, true) => Style::Single,
        (false, false) => Style::Double,
    }
}

/// In which styles a text means itself.
struct Seen {
    plain: bool,
    single: bool,
    block: bool,
}

impl Seen {
    fn of(text: &str) -> Self {
        let (mut plain, mut single) = (true, true);
        let spaces = text.starts_with(' ') || text.ends_with(' ');
        let (mut block, mut before) = (!text.ends_with(' '), None);
        if spaces || text.starts_with("---") || text.starts_with("...") || text.contains('\n') {
            plain = false;
        }
        let mut chars = text.chars().peekable();
        while let Some(c) = chars.next() {
            let alone = chars.peek().is_none_or(|next| matches!(next, ' ' | '\t' | '\n'));
            let means_more = match (before, c) {
                (None, '-' | '?') | (_, ':') => alone,
                (None, c) => "#,[]{}&*!|>'\"%@`".contains(c),
                (Some(' ' | '\t' | '\n'), '#') => true,
                _ => false,
            };
            plain &= !means_more;
            // A space at the end of a line would be lost.
            if !is_printable(c) || before == Some(' ') && c == '\n' {
                (plain, single, block) = (false, false, false);
            }
            if before == Some('\n') && c == ' ' {
                (plain, single) = (false, false);
            }
            before = Some(c);
        }
        Self { plain, single, block }
    }
}

fn is_printable(c: char) -> bool {
    matches!(c, '\n' | ' '..='~' | '\u{a0}'..='\u{2027}' | '\u{202a}'..='\u{d7ff}' | '\u{e000}'..='\u{fefe}' | '\u{ff00}'..='\u{fffd}')
}

/// Within double quotes; `None`: it stands for itself.
pub fn escape(c: char) -> Option<String> {
    let short = match c {
        '\0' => '0',
        '\u{7}' => 'a',
        '\u{8}' => 'b',
        '\t' => 't',
        '\n' => 'n',
        '\u{b}' => 'v',
        '\u{c}' => 'f',
        '\r' => 'r',
        '\u{1b}' => 'e',
        '"' => '"',
        '\\' => '\\',
        '\u{85}' => 'N',
        '\u{2028}' => 'L',
        '\u{2029}' => 'P',
        c if is_printable(c) => return None,
        c => {
            let code = u32::from(c);
            return Some(match code {
                0..=0xff => format!("\\x{code:02X}"),
                0x100..=0xffff => format!("\\u{code:04X}"),
                _ => format!("\\U{code:08X}"),
            });
        }
    };
    Some(format!("\\{short}"))
}

/// Whether a reader of YAML 1.1 takes it for a text when it has no quotes.
fn is_text(text: &str) -> bool {
    let plain = || text.replace('_', "");
    match text.as_bytes().first() {
        None => false,
        _ if is_word(text) => false,
        Some(b'.') => !is_float(text),
        Some(b'0'..=b'9' | b'+' | b'-') => {
            !(is_int(&plain()) || is_float(&plain()) || is_time(text) || is_base_60(text))
        }
        Some(_) => true,
    }
}

/// Booleans, nothing, and what is no number.
fn is_word(text: &str) -> bool {
    const WORDS: [&str; 10] = ["y", "yes", "true", "on", "n", "no", "false", "off", "null", "~"];
    let lower = text.to_ascii_lowercase();
    let tail = text.get(1..).unwrap_or_default();
    let one_case = text == text.to_ascii_uppercase() || tail == tail.to_ascii_lowercase();
    let number = text.strip_prefix(['+', '-']).unwrap_or(text);
    one_case && WORDS.contains(&lower.as_str())
        || matches!(number, ".inf" | ".Inf" | ".INF")
        || matches!(text, ".nan" | ".NaN" | ".NAN")
}

fn digits(text: &str) -> (&str, &str) {
    text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()))
}

/// What Go's `ParseInt` reads with its base in front.
fn is_int(text: &str) -> bool {
    let bare = text.strip_prefix(['+', '-']).unwrap_or(text).to_ascii_lowercase();
    let (radix, number) = match bare.get(..2) {
        Some("0x") => (16, &bare[2..]),
        Some("0o") => (8, &bare[2..]),
        Some("0b") => (2, &bare[2..]),
        _ if bare.starts_with('0') && bare.len() > 1 => (8, &bare[1..]),
        _ => (10, bare.as_str()),
    };
    !number.starts_with(['+', '-']) && u64::from_str_radix(number, radix).is_ok()
}

fn is_float(text: &str) -> bool {
    let bare = text.strip_prefix(['+', '-']).unwrap_or(text);
    let (whole, rest) = digits(bare);
    let (part, rest) = rest.strip_prefix('.').map_or(("", rest), digits);
    let finite = text.parse::<f64>().is_ok_and(f64::is_finite);
    if whole.is_empty() && part.is_empty() || !finite {
        return false;
    }
    match rest.strip_prefix(['e', 'E']) {
        None => rest.is_empty(),
        Some(power) => {
            let (power, rest) = digits(power.strip_prefix(['+', '-']).unwrap_or(power));
            !power.is_empty() && rest.is_empty()
        }
    }
}

/// `2024-01-02`, or with a time of day behind it.
fn is_time(text: &str) -> bool {
    let numbers = |text: &str, mark: char, most: [u32; 3]| -> bool {
        let parts: Vec<&str> = text.split(mark).collect();
        let fits = |(part, most): (&&str, u32)| {
            matches!(part.len(), 1 | 2 | 4)
                && digits(part).1.is_empty()
                && part.parse().is_ok_and(|n: u32| n <= most)
        };
        parts.len() == 3 && parts.iter().zip(most).all(fits)
    };
    let (day, time) = match text.find(['T', 't', ' ']) {
        Some(at) => (&text[..at], Some(&text[at + 1..])),
        None => (text, None),
    };
    if day.find('-') != Some(4) || !numbers(day, '-', [9999, 12, 31]) {
        return false;
    }
    let Some(time) = time else { return true };
    let has_zone = !text[day.len()..].starts_with(' ');
    let (clock, zone) = match time.find(['Z', '+', '-']) {
        Some(at) => (&time[..at], &time[at..]),
        None => (time, ""),
    };
    let whole = clock.split_once('.').map_or(clock, |(whole, _)| whole);
    let zone_fits = match zone.strip_prefix(['+', '-']) {
        Some(offset) => offset.len() == 5 && offset.as_bytes()[2] == b':',
        None => zone == if has_zone { "Z" } else { "" },
    };
    numbers(whole, ':', [23, 59, 59]) && zone_fits
}

/// `12:30:45`, which old readers take for a number of seconds.
fn is_base_60(text: &str) -> bool {
    let bare = text.strip_prefix(['+', '-']).unwrap_or(text);
    let mut parts = bare.split(':');
    let first = parts.next().unwrap_or_default();
    let rest: Vec<&str> = parts.collect();
    let part = |(n, part): (usize, &&str)| {
        let last = n + 1 == rest.len();
        let whole =
            if last { part.split_once('.').map_or(*part, |(whole, _)| whole) } else { part };
        matches!(whole.len(), 1 | 2) && whole.parse().is_ok_and(|n: u32| n < 60)
    };
    first.starts_with(|c: char| c.is_ascii_digit())
        && first.chars().all(|c| c.is_ascii_digit() || c == '_')
        && !rest.is_empty()
        && rest.iter().enumerate().all(part)
}
