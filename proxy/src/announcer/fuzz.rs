//! The fuzz target for ARP and neighbor discovery frames.

use super::frame::{Heard, claims, read};

const MAC: [u8; 6] = [2, 0, 0, 0, 0, 9];

/// The reply to a request claims exactly the requested address.
#[test]
fn fuzz_arp_ndp() {
    let announcement = |address: &str| claims(address.parse().unwrap(), MAC, None).remove(0).bytes;
    let (arp, advertisement) = (announcement("192.0.2.1"), announcement("fd00::1"));
    let (mut request, mut solicitation) = (arp.clone(), advertisement.clone());
    request[27] = 9;
    solicitation[40] = 135;
    skiff_fuzz::check(50_000, &[arp, request, advertisement, solicitation], |input| {
        let accepted = [true, false].map(|ipv4| {
            let Some(Heard { claimed, asked }) = read(input, ipv4) else { return false };
            for address in claimed.iter().chain(&asked) {
                assert!(address.is_ipv4() == ipv4 && !address.is_unspecified());
            }
            let sender = claimed.map(|address| ([2; 6], address));
            for reply in asked.into_iter().flat_map(|address| claims(address, MAC, sender)) {
                assert_eq!(read(&reply.bytes, ipv4), Some(Heard { claimed: asked, asked: None }));
            }
            true
        });
        accepted.contains(&true)
    });
}
