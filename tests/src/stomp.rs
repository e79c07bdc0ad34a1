//! Starts brokers for STOMP tests, and provides a raw client that exposes every frame.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::binaries;
use crate::cluster::free_base;
use crate::deadline::Deadline;
use crate::server::{Launch, Server, WAIT_TIMEOUT};

/// Starts a broker with STOMP and STOMP over WebSocket on free ports; `yaml` is its configuration file.
///
/// # Errors
/// The binary is missing or fails to start.
pub fn start(yaml: &str) -> Result<Server> {
    let launch = Launch::serve(&binaries::broker()?, yaml)?
        .args(["--stomp-port", "0", "--mqtt-port", "0", "--amqp-port", "0"])
        .env("MAINSTEM_STOMP_WEBSOCKET_HOST", "127.0.0.1")
        .env("MAINSTEM_STOMP_WEBSOCKET_PORT", "0");
    launch.start()
}

/// Starts a three-node cluster with STOMP listeners.
///
/// # Errors
/// The binary is missing, or a node fails to start.
pub fn start_cluster() -> Result<Vec<Server>> {
    start_cluster_binary(&binaries::broker()?)
}

/// Like [`start_cluster`], running the binary `program`.
///
/// # Errors
/// As for [`start_cluster`].
pub fn start_cluster_binary(program: &Path) -> Result<Vec<Server>> {
    start_cluster_with(program, "")
}

/// Like [`start_cluster_binary`], with `yaml` as each node's configuration file.
///
/// # Errors
/// As for [`start_cluster`].
pub fn start_cluster_with(program: &Path, yaml: &str) -> Result<Vec<Server>> {
    start_cluster_with_each(program, [yaml; 3])
}

/// Like [`start_cluster`], but returns once leaders no longer change. Such a change marks messages as redelivered.
///
/// # Errors
/// As for [`start_cluster`], or the wait times out.
pub fn start_balanced_cluster() -> Result<Vec<Server>> {
    let nodes = start_cluster()?;
    crate::watch::await_balanced(&nodes)?;
    Ok(nodes)
}

/// Like [`start_cluster_with`], with a configuration file for each node.
///
/// # Errors
/// A node fails to start.
pub fn start_cluster_with_each(program: &Path, yamls: [&str; 3]) -> Result<Vec<Server>> {
    let base = free_base(&[0, 1, 2])?;
    let peers: Vec<String> = (base..base + 3).map(|port| format!("127.0.0.1:{port}")).collect();
    let launch = |(peer, yaml): (&String, &str)| {
        let name = format!("n{}", peer.rsplit(':').next().unwrap_or_default());
        Launch::serve(program, yaml)?
            .args([
                "--stomp-port",
                "0",
                "--mqtt-port",
                "0",
                "--amqp-port",
                "0",
                "--server-name",
                &name,
            ])
            .env("MAINSTEM_STOMP_WEBSOCKET_HOST", "127.0.0.1")
            .env("MAINSTEM_STOMP_WEBSOCKET_PORT", "0")
            .args(["--cluster-listen", peer, "--cluster-peers", &peers.join(",")])
            .start()
    };
    peers.iter().zip(yamls).map(launch).collect()
}

/// Returns the server's STOMP address.
///
/// # Errors
/// The server reported no STOMP listener.
pub fn address(server: &Server) -> Result<SocketAddr> {
    server.address("stomp")
}

/// A frame that the broker sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Frame {
    pub command: String,
    /// Headers in wire order, with escape sequences left undecoded.
    pub headers: Vec<(String, String)>,
    pub body: String,
}

impl Frame {
    /// Returns the first value of a header, or an empty string if it is missing.
    #[must_use]
    pub fn header(&self, name: &str) -> &str {
        let found = self.headers.iter().find(|(key, _)| key == name);
        found.map_or("", |(_, value)| value)
    }
}

/// A blocking STOMP connection.
#[derive(Debug)]
pub struct Client {
    stream: BufReader<TcpStream>,
    /// Messages received while waiting for a receipt.
    messages: Vec<Frame>,
    last_receipt_number: usize,
}

impl Client {
    /// Opens a TCP connection without sending CONNECT.
    ///
    /// # Errors
    /// The connection fails.
    pub fn open(address: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
        stream.set_write_timeout(Some(WAIT_TIMEOUT))?;
        stream.set_nodelay(true)?;
        Ok(Self {
            stream: BufReader::new(stream),
            messages: Vec::new(),
            last_receipt_number: 0,
        })
    }

    /// Connects as a STOMP 1.2 client.
    ///
    /// # Errors
    /// The server does not respond with CONNECTED.
    pub fn connect(address: SocketAddr) -> Result<Self> {
        Self::connect_within(address, WAIT_TIMEOUT)
    }

    /// Returns the number of unread messages that arrived while waiting for a receipt.
    #[must_use]
    pub fn buffered_count(&self) -> usize {
        self.messages.len()
    }

    /// Connects as a STOMP 1.2 client, with `timeout` as the read timeout.
    ///
    /// # Errors
    /// The server does not respond with CONNECTED.
    pub fn connect_within(address: SocketAddr, timeout: Duration) -> Result<Self> {
        let mut client = Self::open(address)?;
        client.set_timeout(timeout)?;
        client.send("CONNECT", &[("accept-version", "1.2"), ("host", "/")], "")?;
        let frame = client.frame()?;
        ensure!(frame.command == "CONNECTED", "{frame:?}");
        Ok(client)
    }

    pub(crate) fn set_timeout(&self, timeout: Duration) -> Result<()> {
        Ok(self.stream.get_ref().set_read_timeout(Some(timeout))?)
    }

    /// Sends a frame without escaping its headers.
    ///
    /// # Errors
    /// The connection is closed.
    pub fn send(&mut self, command: &str, headers: &[(&str, &str)], body: &str) -> Result<()> {
        let mut frame = format!("{command}\n");
        for (name, value) in headers {
            frame.push_str(&format!("{name}:{value}\n"));
        }
        frame.push_str(&format!("\n{body}\0"));
        self.send_raw(frame.as_bytes())
    }

    /// Sends arbitrary bytes.
    ///
    /// # Errors
    /// The connection is closed.
    pub fn send_raw(&mut self, bytes: &[u8]) -> Result<()> {
        Ok(self.stream.get_mut().write_all(bytes)?)
    }

    /// Sends a frame and waits for its receipt, buffering messages that arrive first.
    ///
    /// # Errors
    /// Another frame arrives, or the read times out.
    pub fn send_with_receipt(&mut self, command: &str, headers: &[(&str, &str)], body: &str) -> Result<()> {
        self.last_receipt_number += 1;
        let receipt = format!("r{}", self.last_receipt_number);
        self.send(command, &[headers, &[("receipt", &receipt)]].concat(), body)?;
        let deadline = Deadline::start();
        loop {
            deadline.check()?;
            let frame = self.frame()?;
            match &*frame.command {
                "RECEIPT" if frame.header("receipt-id") == receipt => return Ok(()),
                "MESSAGE" => self.messages.push(frame),
                _ => bail!("{frame:?}, not the receipt of {command}"),
            }
        }
    }

    /// Returns the next MESSAGE frame.
    ///
    /// # Errors
    /// Another frame arrives, or the read times out.
    pub fn message(&mut self) -> Result<Frame> {
        if !self.messages.is_empty() {
            return Ok(self.messages.remove(0));
        }
        let frame = self.frame()?;
        ensure!(frame.command == "MESSAGE", "{frame:?}");
        Ok(frame)
    }

    /// Returns the bodies of the next `count` messages.
    ///
    /// # Errors
    /// As for [`Client::message`].
    pub fn next_bodies(&mut self, count: usize) -> Result<Vec<String>> {
        (0..count).map(|_| Ok(self.message()?.body)).collect()
    }

    /// Reads the next frame of any type.
    ///
    /// # Errors
    /// The connection closes, or the read times out.
    pub fn frame(&mut self) -> Result<Frame> {
        let mut frame = Frame::default();
        let deadline = Deadline::start();
        while frame.command.is_empty() {
            deadline.check()?;
            frame.command = self.read_line().context("no frame came")?;
        }
        loop {
            let line = self.read_line()?;
            let Some((name, value)) = line.split_once(':') else {
                break;
            };
            frame.headers.push((name.to_owned(), value.to_owned()));
        }
        let mut body = vec![0; frame.header("content-length").parse().unwrap_or(0)];
        self.stream.read_exact(&mut body)?;
        let mut end = Vec::new();
        self.stream.read_until(0, &mut end)?;
        ensure!(end == [0], "no NUL behind {frame:?}");
        frame.body = String::from_utf8(body)?;
        Ok(frame)
    }

    fn read_line(&mut self) -> Result<String> {
        let mut line = String::new();
        ensure!(self.stream.read_line(&mut line)? > 0, "the connection ended");
        line.pop();
        Ok(line)
    }

    /// Expects an ERROR frame followed by a close, and returns the frame.
    ///
    /// # Errors
    /// Another frame arrives, or the connection stays open.
    pub fn expect_error(&mut self) -> Result<Frame> {
        let frame = self.frame()?;
        ensure!(frame.command == "ERROR", "{frame:?}");
        self.expect_close()?;
        Ok(frame)
    }

    /// Waits for the server to close the connection.
    ///
    /// # Errors
    /// Anything but heart-beats arrives first.
    pub fn expect_close(&mut self) -> Result<()> {
        let mut rest = Vec::new();
        self.stream.read_to_end(&mut rest)?;
        ensure!(
            rest.iter().all(|&byte| byte == b'\n'),
            "{:?}",
            String::from_utf8_lossy(&rest)
        );
        Ok(())
    }

    /// # Errors
    /// Data arrives or the connection closes within `time`.
    pub fn expect_silence(&mut self, time: Duration) -> Result<()> {
        self.stream.get_ref().set_read_timeout(Some(time))?;
        let received = self.stream.fill_buf().map(|bytes| bytes.len());
        self.stream.get_ref().set_read_timeout(Some(WAIT_TIMEOUT))?;
        match received {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(()),
            received => bail!("{received:?} came"),
        }
    }

    /// Subscribes to a queue or topic and waits for the receipt.
    ///
    /// # Errors
    /// The broker refuses the subscription.
    pub fn subscribe(
        &mut self,
        id: &str,
        destination: &str,
        ack: &str,
        extra_headers: &[(&str, &str)],
    ) -> Result<()> {
        let headers = [("id", id), ("destination", destination), ("ack", ack)];
        self.send_with_receipt("SUBSCRIBE", &[&headers[..], extra_headers].concat(), "")
    }

    /// Sends `body` to a destination and waits for the receipt.
    ///
    /// # Errors
    /// The broker refuses the message.
    pub fn put(&mut self, destination: &str, body: &str) -> Result<()> {
        self.send_with_receipt("SEND", &[("destination", destination)], body)
    }
}
