//! Helpers that start and query the two ends of a bridge: mosquitto and Mainstem.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use mainstem_tests::cluster::free_base;
use mainstem_tests::mqtt::{Broker, Login, Publish, Wire};
use mainstem_tests::server::{Launch, Server, Signal, WAIT_TIMEOUT};
use mainstem_tests::watch;
use serde_json::Value;

use crate::bridges::proxy::Proxy;

/// A mosquitto process that keeps its port across restarts.
pub struct Mosquitto {
    pub server: Server,
    port: u16,
}

impl Mosquitto {
    pub fn start() -> Result<Self> {
        Self::start_with("allow_anonymous true")
    }

    /// Starts mosquitto with `lines` appended after its `listener` option. `$DIR` expands to its directory.
    pub fn start_with(lines: &str) -> Result<Self> {
        let port = free_base(&[0])?;
        let launch = Launch::program(&find_mosquitto()?, " running")?;
        let dir = launch.dir().display().to_string();
        let config = format!(
            "user root\nlog_dest stderr\nlog_type all\npersistence true\npersistence_location {dir}/\n\
             max_inflight_messages 20\nmax_queued_messages 0\nlistener {port} 127.0.0.1\n{}\n",
            lines.replace("$DIR", &dir)
        );
        let file = launch.dir().join("mosquitto.conf");
        std::fs::write(&file, config)?;
        let server = launch.arg("-c").arg(file).start()?;
        Ok(Self { server, port })
    }

    pub fn address(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.port).into()
    }

    /// Stops mosquitto cleanly, so that it persists its state.
    pub fn stop(&mut self) -> Result<()> {
        // Complete a CONNECT first: mosquitto logs "running" slightly early, and ignores a signal that arrives before it really
        // runs.
        let mut client = TcpStream::connect(self.address())?;
        client.set_read_timeout(Some(WAIT_TIMEOUT))?;
        client.write_all(b"\x10\x0d\x00\x04MQTT\x04\x02\x00\x3c\x00\x01x")?;
        client.read_exact(&mut [0; 4])?;
        self.server.signal(Signal::TERM)?;
        self.server.await_exit().map(drop)
    }

    /// Kills and restarts mosquitto, which loses all state that it has not persisted.
    pub fn kill_and_restart(&mut self) -> Result<()> {
        self.server.signal(Signal::KILL)?;
        self.server.await_exit()?;
        self.start_again()
    }

    pub fn start_again(&mut self) -> Result<()> {
        self.server.start_again()?;
        self.server.await_ready()
    }
}

/// Finds mosquitto on `PATH` or in `/usr/sbin`, where Debian installs it.
fn find_mosquitto() -> Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = std::env::split_paths(&path).chain([PathBuf::from("/usr/sbin")]);
    let mut programs = dirs.map(|dir| dir.join("mosquitto"));
    programs
        .find(|program| program.is_file())
        .context("no mosquitto: run `make clients`, or install it")
}

/// Renders the YAML for a bridge named `b`, with extra YAML `settings` and the topic list `topics`.
pub fn bridge_yaml(address: SocketAddr, settings: &str, topics: &str) -> String {
    format!("bridges:\n  - {{name: b, address: \"{address}\", {settings} topics: [{topics}]}}\n")
}

/// Starts a Mainstem broker and waits until all its bridges are connected.
pub async fn start_connected(yaml: &str) -> Result<Broker> {
    let broker = Broker::start_with(yaml)?;
    until_connected(&broker).await?;
    Ok(broker)
}

pub async fn until_connected(broker: &Broker) -> Result<()> {
    let is_connected = |bridge: &Value| bridge["state"] == "connected";
    let all = |bridgez: &Value| bridges(bridgez).iter().all(is_connected);
    let result = watch::until(&broker.server, "/bridgez", all).await;
    result
        .map(drop)
        .with_context(|| format!("the broker wrote:\n{}", broker.server.log()))
}

pub fn bridges(bridgez: &Value) -> Vec<Value> {
    bridgez["bridges"].as_array().cloned().unwrap_or_default()
}

/// Connects a client and subscribes it to `filter` with QoS 2.
pub async fn subscriber(address: SocketAddr, filter: &str) -> Result<Wire> {
    let mut wire = Login::v5(&format!("sub-{filter}")).connect(address).await?;
    wire.subscribe(filter, 2).await?;
    Ok(wire)
}

/// Publishes from a new connection, and waits until the broker has processed the messages.
pub async fn send(address: SocketAddr, messages: impl IntoIterator<Item = Publish>) -> Result<()> {
    let mut wire = Login::v5("sender").connect(address).await?;
    for message in messages {
        ensure!(
            wire.publish(&message).await? < 0x80,
            "{} was refused",
            message.topic
        );
    }
    wire.round_trip().await.map(drop)
}

/// Checks that a message on this topic gets from one broker to the other.
pub async fn assert_forwarded(from: SocketAddr, topic: &str, to: SocketAddr) -> Result<()> {
    let mut reader = subscriber(to, topic).await?;
    send(from, [Publish::new(topic, "probe").qos(1)]).await?;
    reader.receive_until("probe").await.map(drop)
}

pub async fn retained_messages(address: SocketAddr, filter: &str) -> Result<BTreeMap<String, String>> {
    let mut wire = Login::v5("retained").connect(address).await?;
    wire.subscribe(filter, 0).await?;
    let messages = wire
        .round_trip()
        .await?
        .into_iter()
        .filter(|message| message.retain);
    Ok(messages
        .map(|message| (message.topic.clone(), message.payload_text().to_owned()))
        .collect())
}

/// Waits until the first bridge's status has this value at a JSON pointer.
pub async fn until_status(broker: &Broker, pointer: &str, value: impl Into<Value>) -> Result<()> {
    let value = value.into();
    let status = watch::until(&broker.server, "/bridgez", |status| {
        status["bridges"][0].pointer(pointer) == Some(&value)
    })
    .await;
    status.map(drop).with_context(|| broker.server.log())
}

/// A broker that is bridged to mosquitto through a proxy.
pub struct BridgedPair {
    pub broker: Broker,
    pub proxy: Proxy,
    pub mosquitto: Mosquitto,
}

impl BridgedPair {
    pub async fn start(settings: &str, topics: &str) -> Result<Self> {
        Self::with_peer("", settings, topics).await
    }

    pub async fn with_peer(lines: &str, settings: &str, topics: &str) -> Result<Self> {
        let mosquitto =
            Mosquitto::start_with(&format!("allow_anonymous true\nset_tcp_nodelay true\n{lines}"))?;
        let proxy = Proxy::start(mosquitto.address())?;
        let broker = start_connected(&bridge_yaml(proxy.address, settings, topics)).await?;
        Ok(Self {
            broker,
            proxy,
            mosquitto,
        })
    }

    /// Returns the addresses of the local and the remote broker.
    pub fn local_and_remote_addresses(&self) -> Result<[SocketAddr; 2]> {
        Ok([self.broker.address()?, self.mosquitto.address()])
    }
}
