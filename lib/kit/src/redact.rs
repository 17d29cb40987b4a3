//! Keeps secrets out of errors, logs and `Debug` output.

/// Replaces the user name and password of every URL in `text` with `xxxxx`.
pub fn urls(text: &str) -> String {
    let mut pieces = text.split("://");
    let mut redacted = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let url = piece.split(char::is_whitespace).next().unwrap_or_default();
        let authority = url.split('/').next().unwrap_or_default();
        // What follows a colon and is no port is a password with an unescaped slash.
        let is_cut = authority.rsplit_once(':').is_some_and(|(_, port)| {
            !authority.starts_with('[') && !port.bytes().all(|byte| byte.is_ascii_digit())
        });
        match authority.rfind('@').or_else(|| url.rfind('@').filter(|_| is_cut)) {
            Some(at) => redacted.extend(["://xxxxx", &piece[at..]]),
            None => redacted.extend(["://", piece]),
        }
    }
    redacted
}

/// Implements `Debug` for a struct that holds a secret, with only the listed fields.
#[macro_export]
macro_rules! debug_only {
    ($type:ident: $($field:ident)*) => {
        impl std::fmt::Debug for $type {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.debug_struct(stringify!($type))
                    $(.field(stringify!($field), &self.$field))*
                    .finish_non_exhaustive()
            }
        }
    };
}
