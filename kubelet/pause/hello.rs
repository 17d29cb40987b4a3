//! The web server of `skiff demo`. It responds to every request on port 8080 with its host name,
//! which is the pod's name, and exits on SIGTERM or SIGINT. It is freestanding, so its image needs
//! no other file.
#![no_std]
#![no_main]
#![no_builtins]

#[path = "sys.rs"]
mod sys;

use sys::{SIGINT, SIGPIPE, SIGTERM, block_signals, call, close, exit, number, signal_bit};

const PORT: u16 = 8080;
/// A new connection replaces the one that was accepted this many connections earlier, so idle
/// clients cannot block the server.
const MAX_CONNECTIONS: usize = 512;
const SOCK_NONBLOCK: usize = 0x800;
const POLLIN: i16 = 1;
const EAGAIN: isize = -11;

/// The kernel's `struct pollfd`. It ignores entries with a negative descriptor.
#[derive(Clone, Copy)]
#[repr(C)]
struct Poll {
    fd: i32,
    events: i16,
    revents: i16,
}

impl Poll {
    const fn new(fd: isize) -> Self {
        Self { fd: fd as i32, events: POLLIN, revents: 0 }
    }
}

/// How much of a request has arrived.
#[derive(Clone, Copy, Default)]
struct Request {
    /// Distinguishes HEAD from the other methods.
    first_byte: u8,
    /// Consecutive line ends. Two of them end the header.
    line_ends: u8,
}

impl Request {
    /// Returns true if these bytes complete the header.
    fn feed(&mut self, bytes: &[u8]) -> bool {
        if self.line_ends == 2 {
            return false;
        }
        bytes.iter().any(|&byte| {
            if self.first_byte == 0 {
                self.first_byte = byte;
            }
            match byte {
                b'\n' => self.line_ends += 1,
                b'\r' => {}
                _ => self.line_ends = 0,
            }
            self.line_ends == 2
        })
    }
}

struct Response {
    bytes: [u8; 256],
    length: usize,
    header_length: usize,
}

impl Response {
    fn new() -> Self {
        // `struct utsname` has six strings of 65 bytes. The second is the host name.
        let mut names = [[0u8; 65]; 6];
        // SAFETY: `names` has the size of that structure.
        unsafe { call(number::UNAME, &raw mut names as usize, 0, 0, 0, 0) };
        let name = names[1].split(|&byte| byte == 0).next().unwrap_or_default();
        let greeting = b"Hello from ";
        let body_length = (greeting.len() + name.len() + 1) as u8;
        let mut response = Self { bytes: [0; 256], length: 0, header_length: 0 };
        response.push(b"HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nConnection: close\r\n");
        response.push(b"Content-Length: ");
        response.push(&[b'0' + body_length / 10, b'0' + body_length % 10]);
        response.push(b"\r\n\r\n");
        response.header_length = response.length;
        response.push(greeting);
        response.push(name);
        response.push(b"\n");
        response
    }

    fn push(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.bytes[self.length] = byte;
            self.length += 1;
        }
    }
}

pub extern "C" fn program(_stack: *const usize) -> ! {
    let stop = signal_bit(SIGTERM) | signal_bit(SIGINT);
    block_signals(stop | signal_bit(SIGPIPE));
    // SAFETY: `stop` is a signal set of eight bytes.
    let signals = unsafe { call(number::SIGNALFD4, usize::MAX, &raw const stop as usize, 8, 0, 0) };
    let Some(listener) = listen(true).or_else(|| listen(false)) else {
        write(2, b"cannot listen on port 8080\n");
        exit(1);
    };
    write(1, b"listening on port 8080\n");
    let response = Response::new();
    let mut polls = [Poll::new(-1); MAX_CONNECTIONS + 2];
    (polls[0], polls[1]) = (Poll::new(signals), Poll::new(listener as isize));
    let mut requests = [Request::default(); MAX_CONNECTIONS];
    let mut next = 0;
    loop {
        // SAFETY: `polls` has that many entries. There is no timeout and no signal mask.
        let ready = unsafe { call(number::PPOLL, &raw mut polls as usize, polls.len(), 0, 0, 0) };
        let [signal, incoming, connections @ ..] = &mut polls;
        if ready < 0 || signal.revents != 0 {
            exit(usize::from(ready < 0));
        }
        for (connection, request) in connections.iter_mut().zip(&mut requests) {
            if connection.revents != 0 && !serve(connection.fd as usize, request, &response) {
                close(connection.fd as usize);
                connection.fd = -1;
            }
        }
        if incoming.revents != 0 {
            // SAFETY: the pointers for the peer's address are null.
            let accepted = unsafe { call(number::ACCEPT4, listener, 0, 0, SOCK_NONBLOCK, 0) };
            if connections[next].fd >= 0 {
                close(connections[next].fd as usize);
            }
            (connections[next], requests[next]) = (Poll::new(accepted), Request::default());
            next = (next + 1) % MAX_CONNECTIONS;
        }
    }
}

/// An IPv6 socket also accepts IPv4 connections.
fn listen(ipv6: bool) -> Option<usize> {
    const SOCK_STREAM: usize = 1;
    const SO_REUSEADDR: (usize, usize) = (1, 2);
    const IPV6_V6ONLY: (usize, usize) = (41, 26);
    let family: u16 = if ipv6 { 10 } else { 2 };
    // SAFETY: all arguments are numbers.
    let fd = unsafe { call(number::SOCKET, family.into(), SOCK_STREAM | SOCK_NONBLOCK, 0, 0, 0) };
    let fd = usize::try_from(fd).ok()?;
    for ((level, option), value) in [(SO_REUSEADDR, 1i32), (IPV6_V6ONLY, 0)] {
        // SAFETY: `value` has four bytes.
        unsafe { call(number::SETSOCKOPT, fd, level, option, &raw const value as usize, 4) };
    }
    // In both families, the family and the port are followed by zeros for "any address".
    let mut address = [0u16; 14];
    (address[0], address[1]) = (family, PORT.to_be());
    // SAFETY: `address` has 28 bytes.
    let listening = unsafe {
        call(number::BIND, fd, &raw const address as usize, 28, 0, 0) == 0
            && call(number::LISTEN, fd, MAX_CONNECTIONS, 0, 0, 0) == 0
    };
    listening.then_some(fd)
}

/// Returns false once the client has closed the connection. Closing it earlier, with a request body
/// still unread, would reset it and could discard the response.
fn serve(fd: usize, request: &mut Request, response: &Response) -> bool {
    const SHUT_WR: usize = 1;
    let mut buffer = [0u8; 4096];
    // SAFETY: `buffer` has that many bytes.
    let count = unsafe { call(number::READ, fd, &raw mut buffer as usize, buffer.len(), 0, 0) };
    if count <= 0 {
        return count == EAGAIN;
    }
    if request.feed(&buffer[..count as usize]) {
        let is_head = request.first_byte == b'H';
        // The response always fits into the socket's empty send buffer.
        write(
            fd,
            &response.bytes[..if is_head { response.header_length } else { response.length }],
        );
        // SAFETY: all arguments are numbers.
        unsafe { call(number::SHUTDOWN, fd, SHUT_WR, 0, 0, 0) };
    }
    true
}

fn write(fd: usize, bytes: &[u8]) {
    // SAFETY: the pointer and the length belong to the same slice.
    unsafe { call(number::WRITE, fd, bytes.as_ptr() as usize, bytes.len(), 0, 0) };
}
