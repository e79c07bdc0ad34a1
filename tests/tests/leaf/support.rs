//! Hubs and leaves, configured in nats-server's format, and a proxy for the link between them.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Result;
use mainstem_tests::backoff::Backoff;
use mainstem_tests::binaries;
use mainstem_tests::cluster::free_ports;
use mainstem_tests::deadline::Deadline;
use mainstem_tests::server::{Launch, Server, Signal};
use mainstem_tests::wire::Wire;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

pub type Client = Wire<TcpStream>;

const POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(5);

/// Starts a node with JetStream.
pub fn start(config: &str) -> Result<Server> {
    Launch::jetstream(&binaries::broker()?, config)?.start()
}

/// A node whose leaf port stays the same after a restart.
pub struct Hub {
    pub server: Server,
    pub port: u16,
}

impl Hub {
    /// Starts a hub. `leafnodes` is added to the configuration's `leafnodes` block, and `config` to its top level.
    pub fn start(leafnodes: &str, config: &str) -> Result<Self> {
        let port = free_ports(1)?[0];
        let server = start(&format!("{}\n{config}", listener(port, leafnodes)))?;
        Ok(Self { server, port })
    }
}

/// The `leafnodes` block of a hub.
pub fn listener(port: u16, lines: &str) -> String {
    format!("leafnodes {{\nlisten: \"127.0.0.1:{port}\"\n{lines}\n}}\n")
}

/// The `leafnodes` block of a leaf. `login` is `USER:PASSWORD`, a token or empty, and `fields` are added to the remote.
pub fn remote(port: u16, login: &str, fields: &str) -> String {
    let at = if login.is_empty() { "" } else { "@" };
    let url = format!("nats-leaf://{login}{at}127.0.0.1:{port}");
    format!("leafnodes {{\nreconnect: \"100ms\"\nremotes: [{{\nurl: \"{url}\"\n{fields}\n}}]\n}}\n")
}

pub fn start_leaf(port: u16, login: &str, fields: &str, config: &str) -> Result<Server> {
    start(&format!("{}{config}", remote(port, login, fields)))
}

/// Replaces the configuration, and waits until it is in effect.
pub fn reload(server: &Server, config: &str) -> Result<()> {
    const RELOADED: &str = "Reloaded server configuration";
    let before = server.log().matches(RELOADED).count();
    std::fs::write(server.dir().join("server.conf"), config)?;
    server.signal(Signal::HUP)?;
    await_log_count(server, RELOADED, before + 1)
}

/// Waits until `text` is in the log `count` times.
pub fn await_log_count(server: &Server, text: &str, count: usize) -> Result<()> {
    server.await_log_where(|log| log.matches(text).count() >= count)
}

/// Logs in with the password `pw`, or anonymously if `user` is empty.
pub async fn client(server: &Server, user: &str) -> Result<Client> {
    let fields = match user {
        "" => String::new(),
        _ => format!(r#""user":"{user}","pass":"pw""#),
    };
    Wire::login(server.nats_address()?, &fields).await
}

/// Waits until the receiver's subscriptions have propagated to the sender, by publishing to a new `probe.*` subscription.
/// Discards the other messages that either client has received.
pub async fn await_reach(sender: &mut Client, receiver: &mut Client) -> Result<()> {
    static PROBES: AtomicU64 = AtomicU64::new(0);
    let subject = format!("probe.{}", PROBES.fetch_add(1, Ordering::Relaxed));
    receiver.send(format!("SUB {subject} probe\r\n")).await?;
    let deadline = Deadline::start();
    let backoff = Backoff::start(POLL_INTERVAL);
    loop {
        sender.publish(&subject, "").await?;
        sender.round_trip().await?;
        backoff.sleep().await;
        let received = receiver.round_trip().await?;
        if received.iter().any(|message| message.subject == subject) {
            break;
        }
        deadline.check()?;
    }
    receiver.send("UNSUB probe\r\n").await?;
    receiver.round_trip().await.map(drop)
}

pub async fn await_linked(one: &mut Client, other: &mut Client) -> Result<()> {
    await_reach(one, other).await?;
    await_reach(other, one).await
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Line {
    Up,
    Cut,
    Frozen,
}

/// A TCP proxy for leaf links, which runs on its own thread until it is dropped. The hub needs `no_advertise`, or the leaf
/// bypasses the proxy.
pub struct Proxy {
    pub port: u16,
    line: watch::Sender<Line>,
}

impl Proxy {
    pub async fn start(to: u16) -> Result<Self> {
        Self::between(Ipv4Addr::LOCALHOST, (Ipv4Addr::LOCALHOST, to).into())
    }

    /// Starts a proxy that listens on `host`, so that nodes in other network namespaces can reach it.
    pub fn between(host: Ipv4Addr, to: SocketAddr) -> Result<Self> {
        let listener = std::net::TcpListener::bind((host, 0))?;
        listener.set_nonblocking(true)?;
        let port = listener.local_addr()?.port();
        let (line, mut state) = watch::channel(Line::Up);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_io()
            .build()?;
        let accept = async move {
            let listener = TcpListener::from_std(listener)?;
            loop {
                tokio::select! {
                    accepted = listener.accept() => drop(tokio::spawn(carry(accepted?.0, to, state.clone()))),
                    changed = state.changed() => changed?,
                }
            }
        };
        std::thread::spawn(move || -> Result<()> { runtime.block_on(accept) });
        Ok(Self { port, line })
    }

    /// Closes all proxied connections, and keeps closing new connections until [`restore`](Self::restore).
    pub fn cut(&self) {
        self.line.send_replace(Line::Cut);
    }

    /// Stops forwarding without closing the proxied connections. They stay stalled even after [`restore`](Self::restore).
    pub fn freeze(&self) {
        self.line.send_replace(Line::Frozen);
    }

    /// Makes the proxy forward new connections again after a cut or a freeze.
    pub fn restore(&self) {
        self.line.send_replace(Line::Up);
    }
}

async fn carry(mut near: TcpStream, to: SocketAddr, mut line: watch::Receiver<Line>) -> Result<()> {
    let mut far = None;
    if *line.borrow_and_update() == Line::Up {
        let far = far.insert(TcpStream::connect(to).await?);
        near.set_nodelay(true)?;
        far.set_nodelay(true)?;
        tokio::select! {
            _ = tokio::io::copy_bidirectional(&mut near, far) => return Ok(()),
            changed = line.changed() => changed?,
        }
    }
    // Keep a frozen connection open until the next cut. Close any other, even if the proxy has been restored since.
    if *line.borrow() == Line::Frozen {
        line.wait_for(|line| *line == Line::Cut).await?;
    }
    Ok(())
}
