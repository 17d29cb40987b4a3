//! Gets TCP connections from another network namespace. The client writes a URL to a Unix socket, and
//! receives the connection's descriptor or an error message.

use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::{AsRawFd, FromRawFd, RawFd};
use std::path::Path;

use http::Uri;
use nix::sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, recvmsg, sendmsg};
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::{TcpStream, UnixStream};

const MAX_MESSAGE_BYTES: usize = 1024;

pub async fn connect(socket: &Path, url: &str) -> io::Result<TcpStream> {
    let mut stream = UnixStream::connect(socket).await?;
    stream.write_all(url.as_bytes()).await?;
    stream.shutdown().await?;
    let receive = || {
        let (mut text, mut space) = ([0; MAX_MESSAGE_BYTES], nix::cmsg_space!(RawFd));
        let (mut buffers, flags) = ([IoSliceMut::new(&mut text)], MsgFlags::MSG_CMSG_CLOEXEC);
        let message = recvmsg::<()>(stream.as_raw_fd(), &mut buffers, Some(&mut space), flags)?;
        if let Some(ControlMessageOwned::ScmRights(fds)) = message.cmsgs()?.next()
            && let [fd] = fds[..]
        {
            // SAFETY: the kernel has just created this descriptor, and nothing else owns it.
            return TcpStream::from_std(unsafe { std::net::TcpStream::from_raw_fd(fd) });
        }
        let length = message.bytes;
        Err(io::Error::other(String::from_utf8_lossy(&text[..length])))
    };
    stream.async_io(Interest::READABLE, receive).await
}

pub async fn read_request(stream: &mut UnixStream) -> io::Result<Uri> {
    let mut url = String::new();
    stream.take(MAX_MESSAGE_BYTES as u64).read_to_string(&mut url).await?;
    url.parse().map_err(io::Error::other)
}

pub fn respond(stream: &UnixStream, result: Result<&TcpStream, &str>) -> io::Result<()> {
    let fds = result.ok().map(|connection| [connection.as_raw_fd()]);
    let rights = fds.as_ref().map(|fds| ControlMessage::ScmRights(fds));
    let text = [IoSlice::new(result.err().unwrap_or("ok").as_bytes())];
    sendmsg::<()>(stream.as_raw_fd(), &text, rights.as_slice(), MsgFlags::MSG_NOSIGNAL, None)?;
    Ok(())
}
