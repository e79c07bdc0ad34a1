//! The broker's notifications to systemd (`Type=notify`).

use std::os::unix::net::UnixDatagram;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::server::{Launch, PATIENCE, Signal};

/// Stand-in for systemd's notification socket.
struct Manager(UnixDatagram);

impl Manager {
    fn listen(path: &Path) -> Result<Self> {
        let socket = UnixDatagram::bind(path)?;
        socket.set_read_timeout(Some(PATIENCE))?;
        Ok(Self(socket))
    }

    /// Receives the next notification and returns its lines.
    fn hear(&self) -> Result<Vec<String>> {
        let mut buffer = [0; 4096];
        let size = self.0.recv(&mut buffer).context("nothing was said")?;
        let text = std::str::from_utf8(&buffer[..size])?;
        Ok(text.lines().map(str::to_owned).collect())
    }
}

#[test]
fn systemd_hears_of_the_start_each_reload_and_the_end() -> Result<()> {
    let launch = Launch::serve(&binaries::broker()?, "drain_timeout: 200s\n")?;
    let path = launch.folder().join("notify");
    let manager = Manager::listen(&path)?;
    let mut server = launch.env("NOTIFY_SOCKET", &path).start()?;
    assert_eq!(manager.hear()?, ["READY=1"]);

    server.signal(Signal::HUP)?;
    let reload = manager.hear()?;
    assert_eq!(reload[0], "RELOADING=1");
    ensure!(reload[1].starts_with("MONOTONIC_USEC="), "{reload:?}");
    assert_eq!(manager.hear()?, ["READY=1"]);

    server.signal(Signal::TERM)?;
    let end = manager.hear()?;
    assert_eq!(end[0], "STOPPING=1");
    // The drain timeout plus 5 s to stop, which exceeds systemd's default stop timeout of 90 s.
    assert_eq!(end[1], "EXTEND_TIMEOUT_USEC=205000000");
    ensure!(server.await_exit()?.success(), "{}", server.log());
    Ok(())
}

#[test]
fn a_manager_that_does_not_listen_holds_nothing_up() -> Result<()> {
    let launch = Launch::serve(&binaries::broker()?, "")?;
    let nobody = launch.folder().join("nobody");
    let mut server = launch.env("NOTIFY_SOCKET", nobody).start()?;
    server.await_log("cannot notify systemd")?;
    server.signal(Signal::TERM)?;
    ensure!(server.await_exit()?.success(), "{}", server.log());
    Ok(())
}
