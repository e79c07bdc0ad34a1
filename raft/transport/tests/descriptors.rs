//! Runs in its own process, because it exhausts the file descriptors.

#![allow(clippy::unwrap_used)] // tests may panic

use std::fs::File;
use std::io::Write;
use std::net::TcpListener;
use std::time::Duration;

use mainstem_transport::{Options, Transport};
use tokio::net::TcpSocket;
use tokio::sync::{mpsc, watch};

/// Generous timeout for operations that should succeed.
const TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Forwards log lines to a channel.
struct LogSink(mpsc::Sender<String>);

impl Write for LogSink {
    fn write(&mut self, line: &[u8]) -> std::io::Result<usize> {
        let _ = self.0.try_send(String::from_utf8_lossy(line).into_owned());
        Ok(line.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Retrying a failed `accept` immediately would spin on a core without logging anything.
#[tokio::test]
async fn accept_backs_off_when_file_descriptors_run_out() {
    let (lines, mut logged) = mpsc::channel(1024);
    tracing_subscriber::fmt()
        .with_writer(std::sync::Mutex::new(LogSink(lines)))
        .init();
    let transport = Transport::new(Options::default());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let (_stop, stopped) = watch::channel(false);
    let listens = transport.clone();
    tokio::spawn(async move { listens.listen(listener, stopped).await.unwrap() });
    // Connect once first, so that the listener is running before the descriptors run out.
    transport
        .request_hello(&address.to_string(), TEST_TIMEOUT)
        .await
        .unwrap();
    let client = TcpSocket::new_v4().unwrap();
    let mut open_files = Vec::new();
    while let Ok(file) = File::open("/dev/null") {
        open_files.push(file);
    }
    let _client = client.connect(address).await.unwrap();
    let line = tokio::time::timeout(TEST_TIMEOUT, logged.recv())
        .await
        .unwrap()
        .unwrap();
    assert!(line.contains("cannot accept cluster connection"), "{line}");
    drop(open_files);
    transport
        .request_hello(&address.to_string(), TEST_TIMEOUT)
        .await
        .unwrap();
}
