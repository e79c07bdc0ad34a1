//! Starts the broker under test, or mosquitto as a reference, with MQTT listeners.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use anyhow::{Result, bail};

use crate::binaries;
use crate::cluster::free_base;
use crate::server::{Launch, Server, Signal};
use crate::watch;

/// Environment variable that runs the tests against a reference broker, to validate the tests themselves. Only `mosquitto` is
/// supported.
const REFERENCE_VARIABLE: &str = "MQTT_PEER";

/// A broker with an MQTT port, and one for MQTT over WebSocket.
#[derive(Debug)]
pub struct Broker {
    pub server: Server,
    /// MQTT port of the reference broker, which writes no ports file. Its WebSocket port is the next one.
    reference_port: Option<u16>,
}

/// Returns a Mainstem server's MQTT address.
///
/// # Errors
/// The server reported no MQTT listener.
pub fn address(server: &Server) -> Result<SocketAddr> {
    server.address("mqtt")
}

impl Broker {
    /// # Errors
    /// The binary is missing or fails to start.
    pub fn start() -> Result<Self> {
        Self::start_with("")
    }

    /// Starts the broker with `yaml` as its configuration. The reference broker ignores `yaml`.
    ///
    /// # Errors
    /// The binary is missing or fails to start.
    pub fn start_with(yaml: &str) -> Result<Self> {
        match std::env::var(REFERENCE_VARIABLE).as_deref() {
            Err(_) => {}
            Ok("mosquitto") => return Self::mosquitto(),
            Ok(other) => bail!("{REFERENCE_VARIABLE}={other}: the only peer is mosquitto"),
        }
        let launch = Launch::serve(&binaries::broker()?, yaml)?
            .args(["--mqtt-port", "0"])
            .env("MAINSTEM_MQTT_WEBSOCKET_HOST", "127.0.0.1")
            .env("MAINSTEM_MQTT_WEBSOCKET_PORT", "0");
        Ok(Self {
            server: launch.start()?,
            reference_port: None,
        })
    }

    fn mosquitto() -> Result<Self> {
        let port = free_base(&[0, 1])?;
        let launch = Launch::program(Path::new("mosquitto"), " running")?;
        let file = launch.dir().join("mosquitto.conf");
        let config = format!(
            "user root\nallow_anonymous true\nset_tcp_nodelay true\nmax_inflight_messages 0\nlog_dest stderr\nlog_type all\n\
             persistence true\npersistence_location {}/\nlistener {port} 127.0.0.1\n\
             listener {} 127.0.0.1\nprotocol websockets\n",
            launch.dir().display(),
            port + 1
        );
        std::fs::write(&file, config)?;
        Ok(Self {
            server: launch.arg("-c").arg(file).start()?,
            reference_port: Some(port),
        })
    }

    /// # Errors
    /// The server reported no MQTT listener.
    pub fn address(&self) -> Result<SocketAddr> {
        match self.reference_port {
            Some(port) => Ok((Ipv4Addr::LOCALHOST, port).into()),
            None => address(&self.server),
        }
    }

    /// # Errors
    /// The server reported no MQTT WebSocket listener.
    pub fn websocket_url(&self) -> Result<String> {
        match self.reference_port {
            Some(port) => Ok(format!("ws://127.0.0.1:{}", port + 1)),
            None => Ok(format!("ws://{}", self.server.address("mqtt_websocket")?)),
        }
    }

    /// Waits until a disconnected client's session has persisted its delivery position (state `away` in `/mqttz`). Returns at
    /// once for the reference broker, which does not expose this.
    ///
    /// # Errors
    /// The session does not exist.
    pub async fn until_away(&self, client_id: &str) -> Result<()> {
        if self.reference_port.is_none() {
            let path = format!("/mqttz?client_id={client_id}");
            watch::until(&self.server, &path, |mqttz| {
                mqttz["clients"][0]["state"] == "away"
            })
            .await?;
        }
        Ok(())
    }

    /// Kills the broker with SIGKILL and restarts it; everything acknowledged must survive. The reference broker gets SIGTERM,
    /// because it persists only on a clean shutdown.
    ///
    /// # Errors
    /// The broker fails to restart.
    pub fn kill_and_restart(&mut self) -> Result<()> {
        let signal = if self.reference_port.is_some() {
            Signal::TERM
        } else {
            Signal::KILL
        };
        self.server.restart(signal)
    }
}
