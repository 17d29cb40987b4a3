//! A pod looks up new names, inside and outside the cluster.

use std::net::UdpSocket;
use std::time::Duration;

use skiff_e2e::eventually;

use crate::soak::DEADLINE;
use crate::soak::lab::{Lab, TARGET};

const HEADER_BYTES: usize = 12;
const TYPE_A: [u8; 2] = [0, 1];
const ADDRESS: [u8; 4] = [192, 0, 2, 1];

pub fn run(lab: &Lab, size: usize) {
    let upstream = UdpSocket::bind((lab.client_address.as_str(), 53)).expect("binds port 53");
    upstream.set_read_timeout(Some(Duration::from_millis(200))).expect("sets a timeout");
    std::thread::scope(|scope| {
        let client = scope.spawn(|| eventually("lookups", DEADLINE, || look_up(lab, size)));
        let mut query = [0; 512];
        while !client.is_finished() {
            if let Ok((length, sender)) = upstream.recv_from(&mut query)
                && let Some(response) = respond(&query[..length])
            {
                upstream.send_to(&response, sender).expect("responds");
            }
        }
    });
}

fn look_up(lab: &Lab, count: usize) -> Result<(), String> {
    let name = lab.new_name("name");
    let script = format!(
        "for n in $(seq {count}); do
            nslookup -type=a {name}-$n.default.svc.cluster.local
            nslookup -type=a {name}-$n.outside.test
        done 2>&1; true"
    );
    let output = lab.exec(TARGET, &script)?;
    let address = std::net::Ipv4Addr::from(ADDRESS).to_string();
    if output.contains("NXDOMAIN") && output.contains(&address) { Ok(()) } else { Err(output) }
}

/// The upstream server has the same IPv4 address for every name, and no other records.
fn respond(query: &[u8]) -> Option<Vec<u8>> {
    let name_bytes = query.get(HEADER_BYTES..)?.iter().position(|byte| *byte == 0)? + 1;
    let question = query.get(HEADER_BYTES..HEADER_BYTES + name_bytes + 4)?;
    let has_answer = question[name_bytes..].starts_with(&TYPE_A);
    let mut response = query[..2].to_vec();
    response.extend([0x81, 0x80, 0, 1, 0, has_answer.into(), 0, 0, 0, 0]);
    response.extend(question);
    if has_answer {
        // The question again, a TTL of one second, and the data with its length.
        response.extend(question);
        response.extend([0, 0, 0, 1, 0, 4]);
        response.extend(ADDRESS);
    }
    Some(response)
}
