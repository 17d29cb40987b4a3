//! Text in lines, as kubectl breaks it.

pub fn indent(by: usize, text: &str) -> String {
    let space = " ".repeat(by);
    format!("{space}{}", text.replace('\n', &format!("\n{space}")))
}

/// Breaks lines between words so that none has more than `limit` characters. Longer words stay
/// whole.
pub fn wrap(limit: usize, text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let (mut column, mut spaces, mut word) = (0, String::new(), String::new());
    let length = |text: &str| text.chars().count();
    for c in text.chars() {
        if c == '\n' {
            if !word.is_empty() || column + length(&spaces) <= limit {
                out.push_str(&spaces);
            }
            out.push_str(&word);
            out.push('\n');
            (column, spaces, word) = (0, String::new(), String::new());
        } else if c.is_whitespace() && c != '\u{a0}' {
            if spaces.is_empty() || !word.is_empty() {
                column += length(&spaces) + length(&word);
                out.push_str(&spaces);
                out.push_str(&word);
                (spaces, word) = (String::new(), String::new());
            }
            spaces.push(c);
        } else {
            word.push(c);
            if column + length(&word) + length(&spaces) > limit && length(&word) < limit {
                out.push('\n');
                (column, spaces) = (0, String::new());
            }
        }
    }
    if !word.is_empty() || column + length(&spaces) <= limit {
        out.push_str(&spaces);
    }
    out + &word
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_break_between_words() {
        assert_eq!(wrap(7, "one two three"), "one two\nthree");
        assert_eq!(wrap(3, "one longer x\n\n y"), "one\nlonger\nx\n\n y");
        assert_eq!(wrap(5, ""), "");
        assert_eq!(indent(2, "a\n\nb"), "  a\n  \n  b");
    }
}
