//! The broker's notifications to systemd (`Type=notify`).

use std::os::unix::net::UnixDatagram;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::server::{Launch, Signal, WAIT_TIMEOUT};

/// Stand-in for systemd's notification socket.
struct NotifySocket(UnixDatagram);

impl NotifySocket {
    fn listen(path: &Path) -> Result<Self> {
        let socket = UnixDatagram::bind(path)?;
        socket.set_read_timeout(Some(WAIT_TIMEOUT))?;
        Ok(Self(socket))
    }

    /// Receives the next notification and returns its lines.
    fn receive(&self) -> Result<Vec<String>> {
        let mut buffer = [0; 4096];
        let size = self.0.recv(&mut buffer).context("nothing was said")?;
        let text = std::str::from_utf8(&buffer[..size])?;
        Ok(text.lines().map(str::to_owned).collect())
    }
}

#[test]
fn systemd_is_notified_of_start_reload_and_stop() -> Result<()> {
    let launch = Launch::serve(&binaries::broker()?, "drain_timeout: 200s\n")?;
    let path = launch.dir().join("notify");
    let notify_socket = NotifySocket::listen(&path)?;
    let mut server = launch.env("NOTIFY_SOCKET", &path).start()?;
    assert_eq!(notify_socket.receive()?, ["READY=1"]);

    server.signal(Signal::HUP)?;
    let reload = notify_socket.receive()?;
    assert_eq!(reload[0], "RELOADING=1");
    ensure!(reload[1].starts_with("MONOTONIC_USEC="), "{reload:?}");
    assert_eq!(notify_socket.receive()?, ["READY=1"]);

    server.signal(Signal::TERM)?;
    let end = notify_socket.receive()?;
    assert_eq!(end[0], "STOPPING=1");
    // The drain timeout plus 5 s to stop, which exceeds systemd's default stop timeout of 90 s.
    assert_eq!(end[1], "EXTEND_TIMEOUT_USEC=205000000");
    ensure!(server.await_exit()?.success(), "{}", server.log());
    Ok(())
}

#[test]
fn a_missing_notify_socket_does_not_block_the_broker() -> Result<()> {
    let launch = Launch::serve(&binaries::broker()?, "")?;
    let missing_socket = launch.dir().join("nobody");
    let mut server = launch.env("NOTIFY_SOCKET", missing_socket).start()?;
    server.await_log("cannot notify systemd")?;
    server.signal(Signal::TERM)?;
    ensure!(server.await_exit()?.success(), "{}", server.log());
    Ok(())
}
