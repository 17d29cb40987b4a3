//! A resolver somewhere else, with a few names, that counts who asks.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU8, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use skiff_dns::wire::{Name, Owner, QUESTION_AT, Query, Section, Writer, kind, rcode};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, UdpSocket};

/// What it does with questions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Mood {
    Answers,
    /// Each answer comes behind three that are not meant: another number, another name, garbage.
    Confused,
    Silent,
    Fails,
    /// It is silent the first time that it gets a name.
    IgnoresFirst,
    /// A query with an OPT record gets only a header with FORMERR.
    FormatErrorForEdns,
    /// A query with an OPT record gets NOTIMP and its question.
    NotImplementedForEdns,
}

pub struct Upstream {
    pub at: SocketAddr,
    mood: AtomicU8,
    /// Seconds that answers hold.
    pub ttl: AtomicU32,
    asked: Mutex<Vec<String>>,
}

impl Upstream {
    /// By UDP and TCP at the same port of loopback.
    pub async fn start() -> Arc<Self> {
        let (udp, tcp) = loop {
            let tcp = TcpListener::bind(("127.0.0.1", 0)).await.expect("a port");
            // Another test may have it by UDP.
            if let Ok(udp) = UdpSocket::bind(tcp.local_addr().expect("an address")).await {
                break (udp, tcp);
            }
        };
        let upstream = Arc::new(Self {
            at: udp.local_addr().expect("an address"),
            mood: AtomicU8::new(0),
            ttl: AtomicU32::new(300),
            asked: Mutex::default(),
        });
        tokio::spawn(upstream.clone().by_udp(udp));
        tokio::spawn(upstream.clone().by_tcp(tcp));
        upstream
    }

    pub fn set(&self, mood: Mood) {
        self.mood.store(mood as u8, Ordering::Relaxed);
    }

    fn is(&self, mood: Mood) -> bool {
        self.mood.load(Ordering::Relaxed) == mood as u8
    }

    /// How often a name was asked for.
    pub fn asked(&self, name: &str) -> usize {
        self.asked.lock().expect("the list").iter().filter(|asked| *asked == name).count()
    }

    async fn by_udp(self: Arc<Self>, socket: UdpSocket) {
        let mut message = [0; 1500];
        while let Ok((length, from)) = socket.recv_from(&mut message).await {
            let Some(answer) = self.answer(&message[..length], 512) else { continue };
            if self.is(Mood::Confused) {
                let mut wrong = answer.clone();
                wrong[0] ^= 1;
                socket.send_to(&wrong, from).await.expect("sends");
                wrong[0] ^= 1;
                wrong[13] ^= 1;
                socket.send_to(&wrong, from).await.expect("sends");
                socket.send_to(&answer[..11], from).await.expect("sends");
                let stranger = UdpSocket::bind(("127.0.0.1", 0)).await.expect("a port");
                wrong[13] ^= 1;
                let last = wrong.len() - 12;
                wrong[last] ^= 1;
                stranger.send_to(&wrong, from).await.expect("sends");
            }
            socket.send_to(&answer, from).await.expect("sends");
        }
    }

    async fn by_tcp(self: Arc<Self>, listener: TcpListener) {
        while let Ok((mut stream, _)) = listener.accept().await {
            while let Ok(length) = stream.read_u16().await {
                let mut message = vec![0; usize::from(length)];
                stream.read_exact(&mut message).await.expect("reads");
                let answer = self.answer(&message, 65_535).expect("an answer");
                stream.write_u16(answer.len() as u16).await.expect("writes");
                stream.write_all(&answer).await.expect("writes");
            }
        }
    }

    fn answer(&self, message: &[u8], limit: usize) -> Option<Vec<u8>> {
        let query = Query::read(message).expect("a question");
        let name = query.name.to_string();
        self.asked.lock().expect("the list").push(name.clone());
        if self.is(Mood::Silent) || (self.is(Mood::IgnoresFirst) && self.asked(&name) == 1) {
            return None;
        }
        for (mood, code, question) in [
            (Mood::FormatErrorForEdns, rcode::FORMERR, &[][..]),
            (Mood::NotImplementedForEdns, rcode::NOTIMP, query.question),
        ] {
            if self.is(mood) && message[11] != 0 {
                let questions = u8::from(!question.is_empty());
                return Some(
                    [&message[..2], &[0x81, code, 0, questions], &[0; 6], question].concat(),
                );
            }
        }
        let mut out = Vec::new();
        let mut to = Writer::new(&mut out, &query, limit);
        let ttl = self.ttl.load(Ordering::Relaxed);
        let mut at = QUESTION_AT;
        let mut addresses = match name.as_str() {
            "www.example.org." | "api.corp.example." => 1,
            "v4.example.org.empty.example." | "v4.example.org." | "v6.example.org." => 1,
            "v6.example.org.empty.example." => {
                if query.kind == kind::AAAA {
                    to.record(Section::Answer, Owner::At(at), kind::AAAA, ttl, &[&[0x20; 16]]);
                }
                0
            }
            // A wildcard CNAME to a name without addresses.
            "alias.example.org.empty.example." => {
                let target = Name::from_text("empty.example").expect("a name");
                to.record(Section::Answer, Owner::At(at), kind::CNAME, ttl, &[target.as_bytes()]);
                0
            }
            // A zone that never responds with NXDOMAIN.
            name if name.ends_with(".empty.example.") => 0,
            "many.example.org." => 100,
            "alias.example.org." => {
                let target = Name::from_text("www.example.org").expect("a name");
                let data = [target.as_bytes()];
                at = to.record(Section::Answer, Owner::At(at), kind::CNAME, ttl, &data)?;
                1
            }
            _ => {
                to.rcode(rcode::NXDOMAIN);
                0
            }
        };
        if self.is(Mood::Fails) {
            to.start_over(query.question.len());
            to.rcode(rcode::SERVFAIL);
            addresses = 0;
        }
        for n in 1..=addresses {
            if query.kind == kind::A {
                to.record(Section::Answer, Owner::At(at), kind::A, ttl, &[&[192, 0, 2, n]]);
            }
        }
        to.finish();
        Some(out)
    }
}
