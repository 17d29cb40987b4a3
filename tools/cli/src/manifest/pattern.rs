//! Files by a pattern, as Go's `filepath.Glob` finds them: `*` and `?` stand for anything within one name, `[a-z]` and
//! `[^a-z]` for one character, and after `\` a character is itself. On Windows, `\` separates names instead.

use std::fs;
use std::path::{Component, Path, PathBuf, is_separator};

#[derive(Debug, PartialEq)]
enum Token {
    /// `*`
    Any,
    /// `?`
    One,
    Char(char),
    Class {
        negated: bool,
        ranges: Vec<(char, char)>,
    },
}

/// What is there, by name within each folder. `None`: it is no pattern.
pub fn glob(pattern: &str) -> Option<Vec<PathBuf>> {
    let is_root = |part: &Component| matches!(part, Component::Prefix(_) | Component::RootDir);
    let root: PathBuf = Path::new(pattern).components().take_while(is_root).collect();
    let below_root = pattern.get(root.as_os_str().len()..).unwrap_or_default();
    let mut found = vec![root];
    for part in below_root.split(is_separator).filter(|part| !part.is_empty()) {
        let tokens = tokens(part)?;
        found = found.iter().flat_map(|folder| within(folder, part, &tokens)).collect();
    }
    Some(found)
}

fn within(folder: &Path, part: &str, tokens: &[Token]) -> Vec<PathBuf> {
    if tokens.iter().all(|token| matches!(token, Token::Char(_))) && !part.contains('\\') {
        return Some(folder.join(part)).filter(|path| path.exists()).into_iter().collect();
    }
    let here = if folder.as_os_str().is_empty() { Path::new(".") } else { folder };
    let names = fs::read_dir(here).into_iter().flatten().flatten();
    let names = names.filter_map(|entry| entry.file_name().into_string().ok());
    let mut names: Vec<String> = names.filter(|name| matches(tokens, name)).collect();
    names.sort();
    names.iter().map(|name| folder.join(name)).collect()
}

fn tokens(part: &str) -> Option<Vec<Token>> {
    let mut rest = part.chars().peekable();
    let mut tokens = Vec::new();
    while let Some(c) = rest.next() {
        tokens.push(match c {
            '*' => Token::Any,
            '?' => Token::One,
            '\\' => Token::Char(rest.next()?),
            '[' => {
                let negated = rest.next_if_eq(&'^').is_some();
                let mut ranges = Vec::new();
                while ranges.is_empty() || rest.next_if_eq(&']').is_none() {
                    let low = literal(&mut rest)?;
                    let high = match rest.next_if_eq(&'-') {
                        Some(_) => literal(&mut rest)?,
                        None => low,
                    };
                    ranges.push((low, high));
                }
                Token::Class { negated, ranges }
            }
            c => Token::Char(c),
        });
    }
    Some(tokens)
}

/// A character of a class.
fn literal(rest: &mut impl Iterator<Item = char>) -> Option<char> {
    match rest.next()? {
        '\\' => rest.next(),
        '-' | ']' => None,
        c => Some(c),
    }
}

fn matches(tokens: &[Token], name: &str) -> bool {
    let name: Vec<char> = name.chars().collect();
    let (mut token, mut at) = (0, 0);
    // Where to go on if what follows the last `*` does not fit: it takes one character more.
    let mut star = None;
    while at < name.len() {
        let fits = match tokens.get(token) {
            Some(Token::Any) => {
                star = Some((token + 1, at));
                token += 1;
                continue;
            }
            Some(Token::One) => true,
            Some(Token::Char(c)) => *c == name[at],
            Some(Token::Class { negated, ranges }) => {
                ranges.iter().any(|(low, high)| (*low..=*high).contains(&name[at])) != *negated
            }
            None => false,
        };
        if fits {
            (token, at) = (token + 1, at + 1);
        } else if let Some((after, taken)) = star {
            (token, at) = (after, taken + 1);
            star = Some((after, taken + 1));
        } else {
            return false;
        }
    }
    tokens[token..].iter().all(|token| *token == Token::Any)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `None` is an invalid pattern.
    #[test]
    fn names_match_as_in_go() {
        for (pattern, name, expected) in [
            ("web.yaml", "web.yaml", Some(true)),
            ("web.yaml", "web.yaml.bak", Some(false)),
            // A star matches any run of characters, including none and a leading dot.
            ("*", ".hidden", Some(true)),
            ("*.yaml", "web.yaml", Some(true)),
            ("*.yaml", "web.json", Some(false)),
            ("web*", "web", Some(true)),
            ("*-*-*.y*", "shop-db-v2.yml", Some(true)),
            // The first place where the rest begins to match is not the right one.
            ("*.yaml", "web.yaml.yaml", Some(true)),
            ("*-v?.y*l", "db-vault-v10-v2.yaml", Some(true)),
            ("*-v?.y*l", "db-vault-v2-v10.yaml", Some(false)),
            // A question mark matches one character, however many bytes it has.
            ("gr?n", "grün", Some(true)),
            ("gr??n", "grün", Some(false)),
            ("web?", "web", Some(false)),
            // Classes.
            ("node[137]", "node3", Some(true)),
            ("node[137]", "node2", Some(false)),
            ("node[2-5]", "node2", Some(true)),
            ("node[2-5]", "node5", Some(true)),
            ("node[2-5]", "node6", Some(false)),
            ("node[^2-5]", "node6", Some(true)),
            ("node[^2-5]", "node4", Some(false)),
            ("gr[^u]n", "grün", Some(true)),
            ("gr[à-ÿ]n", "grün", Some(true)),
            // Escapes.
            (r"why\?", "why?", Some(true)),
            (r"why\?", "whys", Some(false)),
            (r"list[0\]]", "list]", Some(true)),
            (r"db[.\-_]1", "db-1", Some(true)),
            (r"db[.\-_]1", "dbA1", Some(false)),
            // Empty classes, incomplete ranges, and patterns that end too early.
            ("node[]", "node", None),
            ("node[]1]", "node1", None),
            ("node[1-]", "node1", None),
            ("node[-9]", "node9", None),
            ("node[1-3-5]", "node2", None),
            ("node[", "node1", None),
            ("node[^", "node1", None),
            ("node[12", "other", None),
            (r"node\", "node", None),
        ] {
            assert_eq!(tokens(pattern).map(|t| matches(&t, name)), expected, "{pattern} {name}");
        }
    }

    #[test]
    fn files_are_found_in_folders_by_pattern() {
        let dir = tempfile::tempdir().expect("a folder");
        for name in ["b/2.yaml", "b/1.yaml", "a/1.yaml", "a/1.json", "c/1.yaml"] {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().expect("a folder")).expect("a folder");
            fs::write(path, "").expect("writes");
        }
        let found = |pattern: &str| -> Vec<String> {
            let found = glob(&format!("{}/{pattern}", dir.path().display())).expect("a pattern");
            let below = found.iter().filter_map(|path| path.strip_prefix(dir.path()).ok());
            below.map(|path| path.display().to_string()).collect()
        };
        assert_eq!(found("[ab]/*.yaml"), ["a/1.yaml", "b/1.yaml", "b/2.yaml"]);
        assert_eq!(found("*/1.json"), ["a/1.json"]);
        assert_eq!(found("a/*.txt"), [""; 0]);
    }
}
