//! STOMP: brokers to test, and a client that shows every frame.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::binaries;
use crate::cluster::free_base;
use crate::server::{Launch, PATIENCE, Server};

/// A broker with STOMP on a free port, and over WebSocket on another; `yaml` is its configuration file.
///
/// # Errors
/// There is no binary, or it does not start.
pub fn start(yaml: &str) -> Result<Server> {
    let launch = Launch::serve(&binaries::broker()?, yaml)?
        .args(["--stomp-port", "0", "--mqtt-port", "0", "--amqp-port", "0"])
        .env("MAINSTEM_STOMP_WEBSOCKET_HOST", "127.0.0.1")
        .env("MAINSTEM_STOMP_WEBSOCKET_PORT", "0");
    launch.start()
}

/// Three of them that are one cluster.
///
/// # Errors
/// There is no binary, or one does not start.
pub fn start_cluster() -> Result<Vec<Server>> {
    start_cluster_of(&binaries::broker()?)
}

/// The same of this binary.
///
/// # Errors
/// As [`start_cluster`].
pub fn start_cluster_of(program: &Path) -> Result<Vec<Server>> {
    start_cluster_with(program, "")
}

/// The same with a configuration file.
///
/// # Errors
/// As [`start_cluster`].
pub fn start_cluster_with(program: &Path, yaml: &str) -> Result<Vec<Server>> {
    let base = free_base(&[0, 1, 2])?;
    let peers: Vec<String> = (base..base + 3).map(|port| format!("127.0.0.1:{port}")).collect();
    let launch = |peer: &String| {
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
    peers.iter().map(launch).collect()
}

/// Where a server takes STOMP.
///
/// # Errors
/// It named no such address.
pub fn address(server: &Server) -> Result<SocketAddr> {
    server.address("stomp")
}

/// A frame that the broker sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Frame {
    pub command: String,
    /// As they are written.
    pub headers: Vec<(String, String)>,
    pub body: String,
}

impl Frame {
    /// The value of a header; empty: it has none.
    #[must_use]
    pub fn header(&self, name: &str) -> &str {
        let found = self.headers.iter().find(|(of, _)| of == name);
        found.map_or("", |(_, value)| value)
    }
}

/// A connection.
#[derive(Debug)]
pub struct Client {
    stream: BufReader<TcpStream>,
    /// Messages that came while an answer was waited for.
    messages: Vec<Frame>,
    receipts: usize,
}

impl Client {
    /// Without a word yet.
    ///
    /// # Errors
    /// Nobody listens there.
    pub fn open(address: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.set_nodelay(true)?;
        Ok(Self {
            stream: BufReader::new(stream),
            messages: Vec::new(),
            receipts: 0,
        })
    }

    /// Lets it in, as a client of 1.2.
    ///
    /// # Errors
    /// It is not let in.
    pub fn connect(address: SocketAddr) -> Result<Self> {
        Self::connect_within(address, PATIENCE)
    }

    /// Messages that came while an answer was waited for.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.messages.len()
    }

    /// Connects, and waits so long for each frame.
    ///
    /// # Errors
    /// It is not let in.
    pub fn connect_within(address: SocketAddr, patience: Duration) -> Result<Self> {
        let mut client = Self::open(address)?;
        client.set_timeout(patience)?;
        client.send("CONNECT", &[("accept-version", "1.2"), ("host", "/")], "")?;
        let frame = client.frame()?;
        ensure!(frame.command == "CONNECTED", "{frame:?}");
        Ok(client)
    }

    pub(crate) fn set_timeout(&self, timeout: Duration) -> Result<()> {
        Ok(self.stream.get_ref().set_read_timeout(Some(timeout))?)
    }

    /// Sends a frame. Headers are written as they are.
    ///
    /// # Errors
    /// The connection is gone.
    pub fn send(&mut self, command: &str, headers: &[(&str, &str)], body: &str) -> Result<()> {
        let mut frame = format!("{command}\n");
        for (name, value) in headers {
            frame.push_str(&format!("{name}:{value}\n"));
        }
        frame.push_str(&format!("\n{body}\0"));
        self.raw(frame.as_bytes())
    }

    /// Sends any bytes.
    ///
    /// # Errors
    /// The connection is gone.
    pub fn raw(&mut self, bytes: &[u8]) -> Result<()> {
        Ok(self.stream.get_mut().write_all(bytes)?)
    }

    /// Sends a frame and waits for its receipt; messages that come before it are kept.
    ///
    /// # Errors
    /// Another answer came, or none.
    pub fn ask(&mut self, command: &str, headers: &[(&str, &str)], body: &str) -> Result<()> {
        self.receipts += 1;
        let receipt = format!("r{}", self.receipts);
        self.send(command, &[headers, &[("receipt", &receipt)]].concat(), body)?;
        loop {
            let frame = self.frame()?;
            match &*frame.command {
                "RECEIPT" if frame.header("receipt-id") == receipt => return Ok(()),
                "MESSAGE" => self.messages.push(frame),
                _ => bail!("{frame:?}, not the receipt of {command}"),
            }
        }
    }

    /// The next message.
    ///
    /// # Errors
    /// Something else came, or nothing.
    pub fn message(&mut self) -> Result<Frame> {
        if !self.messages.is_empty() {
            return Ok(self.messages.remove(0));
        }
        let frame = self.frame()?;
        ensure!(frame.command == "MESSAGE", "{frame:?}");
        Ok(frame)
    }

    /// The bodies of the next messages.
    ///
    /// # Errors
    /// As [`Client::message`].
    pub fn bodies(&mut self, count: usize) -> Result<Vec<String>> {
        (0..count).map(|_| Ok(self.message()?.body)).collect()
    }

    /// The next frame, whatever it is.
    ///
    /// # Errors
    /// The connection ended, or nothing came.
    pub fn frame(&mut self) -> Result<Frame> {
        let mut frame = Frame::default();
        while frame.command.is_empty() {
            frame.command = self.line().context("no frame came")?;
        }
        loop {
            let line = self.line()?;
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

    fn line(&mut self) -> Result<String> {
        let mut line = String::new();
        ensure!(self.stream.read_line(&mut line)? > 0, "the connection ended");
        line.pop();
        Ok(line)
    }

    /// The ERROR that ends the connection.
    ///
    /// # Errors
    /// Another frame came, or the connection goes on.
    pub fn error(&mut self) -> Result<Frame> {
        let frame = self.frame()?;
        ensure!(frame.command == "ERROR", "{frame:?}");
        self.end()?;
        Ok(frame)
    }

    /// Waits for the end of the connection.
    ///
    /// # Errors
    /// Something else comes.
    pub fn end(&mut self) -> Result<()> {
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
    /// Something comes, or the connection ends.
    pub fn stays_silent(&mut self, time: Duration) -> Result<()> {
        self.stream.get_ref().set_read_timeout(Some(time))?;
        let came = self.stream.fill_buf().map(|bytes| bytes.len());
        self.stream.get_ref().set_read_timeout(Some(PATIENCE))?;
        match came {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(()),
            came => bail!("{came:?} came"),
        }
    }

    /// Subscribes to a queue, or a topic.
    ///
    /// # Errors
    /// It is refused.
    pub fn subscribe(&mut self, id: &str, destination: &str, ack: &str, more: &[(&str, &str)]) -> Result<()> {
        let headers = [("id", id), ("destination", destination), ("ack", ack)];
        self.ask("SUBSCRIBE", &[&headers[..], more].concat(), "")
    }

    /// Sends a text, and waits until it is there.
    ///
    /// # Errors
    /// It is refused.
    pub fn put(&mut self, destination: &str, body: &str) -> Result<()> {
        self.ask("SEND", &[("destination", destination)], body)
    }
}
