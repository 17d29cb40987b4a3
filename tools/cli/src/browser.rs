//! Opens a secret link in the browser. Every user of the host can read a program's arguments, so the
//! browser gets a private file that redirects to the link.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use crate::platform;

/// The file is removed when this is dropped.
pub struct RedirectPage(PathBuf);

impl RedirectPage {
    /// `link` must need no escaping in HTML.
    pub fn open(link: &str) -> io::Result<Self> {
        platform::check_browser()?;
        let page = Self::write(&platform::directory_for_browser(), link)?;
        platform::open_in_browser(&page.0)?;
        Ok(page)
    }

    fn write(dir: &Path, link: &str) -> io::Result<Self> {
        let random = skiff_kit::tls::random_text(12).map_err(io::Error::other)?;
        let path = std::path::absolute(dir.join(format!("skiff-console-{random}.html")))?;
        let mut file = platform::private_file().write(true).create_new(true).open(&path)?;
        let page = Self(path);
        writeln!(
            file,
            "<!doctype html>\n<title>skiff</title>\n<meta http-equiv=\"refresh\" content=\"0; url={link}\">\n\
             <a href=\"{link}\">Open the console</a>"
        )?;
        Ok(page)
    }
}

impl Drop for RedirectPage {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}
