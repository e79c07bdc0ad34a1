//! Lingering close of a connection whose peer may still be sending.

use std::io;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::accept::SocketPermit;

/// Time allowed for the peer to stop sending.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// Size of the buffer for discarded input.
const READ_BYTES: usize = 16 << 10;

/// Shuts down the write side and discards input until the peer disconnects, so that the peer can read the last response. Closing
/// a socket with unread input sends a reset, which destroys data that the peer has not read yet. `permit` is held until the
/// socket is closed.
pub async fn linger(mut stream: TcpStream, permit: Option<SocketPermit>) {
    let drain = async {
        stream.shutdown().await?;
        let mut discarded = vec![0; READ_BYTES];
        while stream.read(&mut discarded).await? > 0 {}
        io::Result::Ok(())
    };
    // After a timeout or an error, the socket is closed regardless.
    let _ = tokio::time::timeout(LINGER_TIMEOUT, drain).await;
    drop((stream, permit));
}
