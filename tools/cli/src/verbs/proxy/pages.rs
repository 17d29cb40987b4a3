//! Files of a folder, by their paths.

use std::io::Read;
use std::path::{Component, Path, PathBuf};

use http::{Response, StatusCode};

use super::{Body, page, told};

/// A file is read whole.
const MAX_FILE_BYTES: u64 = 256 << 20;

pub struct Pages {
    pub folder: PathBuf,
    pub prefix: String,
}

impl Pages {
    pub fn answer(&self, path: &str) -> Response<Body> {
        let found = self.find(path).and_then(|file| {
            let mut bytes = Vec::new();
            std::fs::File::open(&file).ok()?.take(MAX_FILE_BYTES).read_to_end(&mut bytes).ok()?;
            Some((kind(&file), bytes))
        });
        match found {
            Some((kind, bytes)) => page(StatusCode::OK, kind, bytes.into()),
            None => told(StatusCode::NOT_FOUND, "404 page not found"),
        }
    }

    /// Nothing outside of the folder; of a folder within it, its `index.html`.
    fn find(&self, path: &str) -> Option<PathBuf> {
        let name = decoded(path.strip_prefix(&self.prefix)?)?;
        let name = Path::new(&name);
        if !name.components().all(|part| matches!(part, Component::Normal(_)))
            || !crate::platform::has_valid_names(name)
        {
            return None;
        }
        let file = self.folder.join(name);
        Some(if file.is_dir() { file.join("index.html") } else { file })
    }
}

/// `%20` is a space.
fn decoded(text: &str) -> Option<String> {
    let mut bytes = Vec::new();
    let mut rest = text.bytes();
    while let Some(byte) = rest.next() {
        bytes.push(match byte {
            b'%' => {
                let mut digit = || char::from(rest.next()?).to_digit(16);
                u8::try_from(digit()? * 16 + digit()?).ok()?
            }
            other => other,
        });
    }
    String::from_utf8(bytes).ok()
}

fn kind(file: &Path) -> &'static str {
    match file.extension().and_then(|ending| ending.to_str()).unwrap_or_default() {
        "html" | "htm" => "text/html; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "js" | "mjs" => "text/javascript; charset=utf-8",
        "json" => "application/json",
        "svg" => "image/svg+xml",
        "png" => "image/png",
        "jpg" | "jpeg" => "image/jpeg",
        "txt" | "md" | "yaml" | "yml" => "text/plain; charset=utf-8",
        _ => "application/octet-stream",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_outside_of_the_folder_is_found() {
        let dir = tempfile::tempdir().expect("a folder");
        let pages = Pages { folder: dir.path().to_owned(), prefix: "/static/".into() };
        let find = |path: &str| {
            pages
                .find(path)
                .map(|file| file.strip_prefix(dir.path()).expect("within").display().to_string())
        };
        assert_eq!(find("/static/a%20b.html").as_deref(), Some("a b.html"));
        assert_eq!(find("/static/").as_deref(), Some("index.html"));
        for path in [
            "/static/../x",
            "/static/%2e%2e/x",
            "/static//etc/passwd",
            "/static/%2Fetc",
            "/other",
            "/static/%zz",
        ] {
            assert_eq!(find(path), None, "{path}");
        }
    }
}
