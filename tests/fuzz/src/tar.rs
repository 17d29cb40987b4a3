//! Builds tar archives from short descriptions. A mutation of the archive itself would nearly always
//! hit padding or break a checksum.

const BLOCK_BYTES: usize = 512;
const NAME_BYTES: usize = 100;

/// Builds an archive from entries of the form `TYPE NAME CONTENT|`. `TYPE` is tar's type flag, and
/// the content of a link is its target. Nothing is validated. Without the final `|`, the archive
/// is truncated.
pub fn tar(description: &[u8]) -> Vec<u8> {
    let mut archive = Vec::new();
    for entry in description.split(|byte| *byte == b'|') {
        archive.resize(archive.len().next_multiple_of(BLOCK_BYTES), 0);
        let mut fields = entry.splitn(3, |byte| *byte == b' ');
        let [kind, name, content] = [(); 3].map(|()| fields.next().unwrap_or_default());
        match kind.first() {
            None => archive.extend([0; 2 * BLOCK_BYTES]),
            Some(kind @ (b'1' | b'2')) => archive.extend(header(*kind, name, content, 0)),
            Some(kind) => {
                archive.extend(header(*kind, name, b"", content.len()));
                archive.extend(content);
            }
        }
    }
    if !description.ends_with(b"|") {
        archive.pop();
    }
    archive
}

fn header(kind: u8, name: &[u8], link: &[u8], size: usize) -> [u8; BLOCK_BYTES] {
    let mut header = [0; BLOCK_BYTES];
    let mut checksum = 8 * u32::from(b' ');
    let size = format!("{size:011o}");
    let fields: [(usize, &[u8]); 6] = [
        (0, name),
        (100, b"0000644"),
        (124, size.as_bytes()),
        (156, &[kind]),
        (157, link),
        (257, b"ustar  "),
    ];
    for (at, field) in fields {
        let field = &field[..field.len().min(NAME_BYTES)];
        header[at..at + field.len()].copy_from_slice(field);
        checksum += field.iter().copied().map(u32::from).sum::<u32>();
    }
    header[148..155].copy_from_slice(format!("{checksum:07o}").as_bytes());
    header
}
