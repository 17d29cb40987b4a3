//! The page's files, compressed with gzip.

const FILES: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/assets.rs"));

pub fn are_embedded() -> bool {
    find("/").is_some()
}

/// The media type and content of a path. Each view has a URL, so any path outside `/assets` is the
/// page.
pub fn find(path: &str) -> Option<(&'static str, &'static [u8])> {
    let wanted = path.strip_prefix("/assets/").unwrap_or("index.html");
    let (name, content) = FILES.iter().find(|(name, _)| *name == wanted)?;
    let media_type = match name.rsplit('.').next()? {
        "html" => "text/html; charset=utf-8",
        "js" => "text/javascript; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "svg" => "image/svg+xml",
        _ => "text/plain; charset=utf-8",
    };
    Some((media_type, content))
}
