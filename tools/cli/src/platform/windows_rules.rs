//! Windows' rules for file names, programs and console text, as pure functions that are tested on
//! every system.

const DEFAULT_PATHEXT: &str = ".com;.exe;.bat;.cmd";

fn is_reserved(c: char) -> bool {
    c < ' ' || r#"<>:"/\|?*"#.contains(c)
}

/// False for a name that Windows rejects, shortens, or reads as a drive, a stream or a device.
pub fn is_file_name(name: &str) -> bool {
    let stem = name.split('.').next().unwrap_or_default().trim_end().to_ascii_uppercase();
    let is_port = (stem.strip_prefix("COM").or(stem.strip_prefix("LPT")))
        .is_some_and(|number| number.chars().count() == 1 && number.starts_with(char::is_numeric));
    let is_device = is_port || ["CON", "CONIN$", "CONOUT$", "PRN", "AUX", "NUL"].contains(&&*stem);
    !is_device && !name.contains(is_reserved) && !name.ends_with(['.', ' '])
}

/// Percent-encodes the characters that a file name cannot contain.
pub fn escape_file_name(name: &str) -> String {
    let escape = |c| if is_reserved(c) { format!("%{:02X}", u32::from(c)) } else { c.to_string() };
    name.chars().map(escape).collect()
}

fn extensions(pathext: Option<&str>) -> impl Iterator<Item = String> {
    let listed = pathext.unwrap_or(DEFAULT_PATHEXT).split(';');
    listed.filter(|extension| !extension.is_empty()).map(str::to_ascii_lowercase)
}

pub fn has_program_extension(name: &str, pathext: Option<&str>) -> bool {
    let name = name.to_ascii_lowercase();
    extensions(pathext).any(|extension| name.ends_with(&extension))
}

/// The file names that a program may have, in the order of the search.
pub fn program_names(name: &str, pathext: Option<&str>) -> Vec<String> {
    let as_given = has_program_extension(name, pathext).then(|| name.to_owned());
    let extended = extensions(pathext).map(|extension| format!("{name}{extension}"));
    as_given.into_iter().chain(extended).collect()
}

/// Decodes a stream as UTF-8, with U+FFFD for invalid bytes. A character may span two chunks.
#[derive(Debug, Default)]
pub struct LossyDecoder {
    incomplete: Vec<u8>,
}

impl LossyDecoder {
    pub fn decode(&mut self, chunk: &[u8]) -> String {
        let mut bytes = std::mem::take(&mut self.incomplete);
        bytes.extend_from_slice(chunk);
        let tail = bytes.utf8_chunks().last().map(|last| last.invalid()).unwrap_or_default();
        if str::from_utf8(tail).is_err_and(|error| error.error_len().is_none()) {
            self.incomplete = bytes.split_off(bytes.len() - tail.len());
        }
        String::from_utf8_lossy(&bytes).into_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drives_streams_and_devices_are_not_file_names() {
        for name in ["a.txt", ".env", "console.log", "com10", "two words", "größe"] {
            assert!(is_file_name(name), "{name}");
        }
        for name in ["C:x", "a:stream", r"..\x", "a?", "a.", ".. ", "nul", "Con.txt", "COM1", "\n"]
        {
            assert!(!is_file_name(name), "{name}");
        }
    }

    #[test]
    fn reserved_characters_are_escaped() {
        assert_eq!(escape_file_name("v1.Role..system:a*"), "v1.Role..system%3Aa%2A");
    }

    #[test]
    fn programs_are_found_by_pathext() {
        assert_eq!(program_names("az", Some(".EXE;;.CMD")), ["az.exe", "az.cmd"]);
        assert_eq!(program_names("az.CMD", Some(".cmd")), ["az.CMD", "az.CMD.cmd"]);
        assert!(has_program_extension("kubectl-a.EXE", None));
        assert!(!has_program_extension("kubectl-a.txt", None));
    }

    #[test]
    fn console_text_is_valid_wherever_the_chunks_end() {
        let bytes = b"a\xe2\x82\xac\xff\xe2b\xff";
        for at in 0..=bytes.len() {
            let mut decoder = LossyDecoder::default();
            let text = decoder.decode(&bytes[..at]) + &decoder.decode(&bytes[at..]);
            assert_eq!(text, "a€\u{fffd}\u{fffd}b\u{fffd}", "split at {at}");
        }
    }
}
