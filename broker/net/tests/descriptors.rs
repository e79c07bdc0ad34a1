//! Accepting without free file descriptors. A separate test binary, because it exhausts them for the whole process.
#![allow(clippy::unwrap_used)]

#[allow(dead_code, reason = "this program uses only part of the module")]
#[path = "net/common.rs"]
mod common;

use std::fs::File;
use std::io::Write;

use common::Server;
use mainstem_net::Security;
use tokio::sync::mpsc;

/// Forwards log lines to a channel.
struct Lines(mpsc::Sender<String>);

impl Write for Lines {
    fn write(&mut self, line: &[u8]) -> std::io::Result<usize> {
        let _ = self.0.try_send(String::from_utf8_lossy(line).into_owned());
        Ok(line.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn running_out_of_descriptors_is_survived() {
    let (lines, mut logged) = mpsc::channel(1024);
    tracing_subscriber::fmt()
        .with_writer(std::sync::Mutex::new(Lines(lines)))
        .init();
    let mut server = Server::start(Security::default());
    let client = tokio::net::TcpSocket::new_v4().unwrap();
    let mut open_files = Vec::new();
    while let Ok(file) = File::open("/dev/null") {
        open_files.push(file);
    }
    let client = client.connect(server.addr).await.unwrap();
    let line = logged.recv().await.unwrap();
    assert!(
        line.contains("accept error") && line.contains("sleeping 10 ms"),
        "{line}"
    );
    assert!(server.accepted.try_recv().is_err());
    drop(open_files);
    assert_eq!(server.next().await.peer, client.local_addr().unwrap());
}
