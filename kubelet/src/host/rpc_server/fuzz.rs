//! Examples and the fuzz target for the replacement of `:authority`.

use super::*;

fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
}

fn read(input: &mut &[u8]) -> Option<Vec<u8>> {
    read_frame(input).now_or_never().expect("the input is complete").ok()
}

#[test]
fn only_the_authority_is_replaced() {
    let long = [&b"\x7f\xad\x01"[..], &[b'/'; 300]].concat();
    for (flags, before, value) in [
        (0, &b"\x83\x86\x44\x02/A\x41"[..], &b"\x83\x62\xcb\x6a"[..]),
        (0, b"\x3f\xe1\x1f\x40\x05:path\x01/\x40\x0a:authority", b"\x05a%2Fb"),
        (0, b"\x10\x88\xb8\x3b\x53\x39\xec\x32\x7d\x7f", b"\0"),
        (PADDED | PRIORITY, b"\x01\0\0\0\0\x41\x01", &long),
    ] {
        let with = |kind, value| frame(kind, flags, &[before, value, b"\xbe\0"].concat());
        assert_eq!(read(&mut &*with(HEADERS, value)), Some(with(HEADERS, &REPLACEMENT)));
        assert_eq!(read(&mut &*with(0, value)), Some(with(0, value)));
    }
    assert_eq!(read(&mut &*frame(0, 0, &[0; MAX_FRAME_BYTES + 1])), None);
}

/// The output is one whole frame, which a second pass does not change.
#[test]
fn fuzz_socket_authority() {
    let blocks = [&b"\x83\x44\x01/\x41\x04/run\xbe"[..], b"\x3f\x01\x40\x0a:authority\x01%"];
    skiff_fuzz::check(20_000, &blocks.map(|block| frame(HEADERS, 0, block)), |mut input| {
        let output = read(&mut input).filter(|output| output.len() <= MAX_FRAME_BYTES);
        output.inspect(|output| assert_eq!(read(&mut &output[..]).as_ref(), Some(output))).is_some()
    });
}
