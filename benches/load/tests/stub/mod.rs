//! A minimal NATS server for testing the generator, with fault injection.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use mainstem_load::Target;
use parking_lot::Mutex;

/// The fault to inject.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fault {
    #[default]
    None,
    /// CONNECT is answered with an error.
    RefuseLogin,
    /// Subscribers are disconnected at their first delivery.
    DisconnectSubscriber,
    /// One in ten stream publishes is refused, and another is not acknowledged.
    LoseStreamPublishes,
    /// One in ten API requests fails with a temporary error.
    TemporaryApiError,
}

/// State shared by all nodes.
#[derive(Default)]
struct Shared {
    subscribers: HashMap<String, Vec<(String, TcpStream)>>,
    /// Number of stream publishes and API requests received.
    received: u64,
}

/// Starts a server that lives as long as the test's process.
pub fn start(fault: Fault) -> Target {
    start_nodes(1, fault)
}

/// Like [`start`], for a cluster of `count` nodes named n1, n2 and so on. The last leads all streams.
pub fn start_nodes(count: usize, fault: Fault) -> Target {
    let shared = Arc::new(Mutex::new(Shared::default()));
    let addresses = (1..=count)
        .map(|number| {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let url = format!("nats://{}", listener.local_addr().unwrap());
            let shared = Arc::clone(&shared);
            thread::spawn(move || serve(&listener, number, count, &shared, fault));
            url.parse().unwrap()
        })
        .collect();
    Target {
        addresses,
        server_pids: vec![std::process::id(); count],
    }
}

fn serve(listener: &TcpListener, number: usize, count: usize, shared: &Arc<Mutex<Shared>>, fault: Fault) {
    for stream in listener.incoming() {
        let session = Session {
            stream: stream.unwrap(),
            shared: Arc::clone(shared),
            fault,
            leader: count,
        };
        // `serve` fails when the client disconnects; ignore that.
        thread::spawn(move || session.serve(number));
    }
}

struct Session {
    stream: TcpStream,
    shared: Arc<Mutex<Shared>>,
    fault: Fault,
    leader: usize,
}

impl Session {
    fn serve(mut self, number: usize) -> Option<()> {
        let mut input = BufReader::new(self.stream.try_clone().ok()?);
        self.write(format!("INFO {{\"server_name\":\"n{number}\"}}\r\n").as_bytes())?;
        let mut is_first_ping = true;
        loop {
            let mut line = String::new();
            input.read_line(&mut line).ok().filter(|&count| count > 0)?;
            let words: Vec<&str> = line.split_whitespace().collect();
            match *words.first()? {
                "CONNECT" if self.fault == Fault::RefuseLogin => {
                    self.write(b"-ERR 'Authorization Violation'\r\n")?;
                }
                "PING" => {
                    self.write(b"PONG\r\n")?;
                    if std::mem::take(&mut is_first_ping) {
                        // Like nats-server, send a second INFO after the first PONG.
                        self.write(b"INFO {\"connect_info\":true}\r\n")?;
                    }
                }
                "SUB" => self.subscribe(words[1], words[words.len() - 1])?,
                "PUB" => {
                    let size: usize = words[words.len() - 1].parse().ok()?;
                    let mut payload = vec![0; size + 2];
                    input.read_exact(&mut payload).ok()?;
                    let reply = if words.len() == 4 { words[2] } else { "" };
                    self.publish(words[1], reply, &payload)?;
                    self.respond(words[1], reply)?;
                }
                _ => {}
            }
        }
    }

    fn write(&mut self, bytes: &[u8]) -> Option<()> {
        self.stream.write_all(bytes).ok()
    }

    fn subscribe(&self, subject: &str, id: &str) -> Option<()> {
        let mut stream = self.stream.try_clone().ok()?;
        // Servers send periodic PINGs; the generator must not count this one as a message.
        stream.write_all(b"PING\r\n").ok()?;
        let mut shared = self.shared.lock();
        shared
            .subscribers
            .entry(subject.to_owned())
            .or_default()
            .push((id.to_owned(), stream));
        Some(())
    }

    /// Responds to JetStream API requests, and acknowledges publishes to the `bench` stream.
    fn respond(&self, subject: &str, reply: &str) -> Option<()> {
        let is_request = subject.starts_with("$JS.API.") && !reply.is_empty();
        let is_stored = subject == "bench" || subject.starts_with("bench.");
        if !is_request && !is_stored {
            return Some(());
        }
        let number = self.next_request_number();
        let refusal = "{\"error\":{\"code\":503}}".to_owned();
        let response = match (self.fault, number % 10) {
            (Fault::TemporaryApiError, 4) if is_request => refusal,
            (Fault::LoseStreamPublishes, 4) if is_stored => refusal,
            (Fault::LoseStreamPublishes, 9) if is_stored => return Some(()),
            _ if is_request => format!("{{\"cluster\":{{\"leader\":\"n{}\"}}}}", self.leader),
            _ => format!("{{\"stream\":\"bench\",\"seq\":{number}}}"),
        };
        self.publish(reply, "", format!("{response}\r\n").as_bytes())
    }

    fn next_request_number(&self) -> u64 {
        let mut shared = self.shared.lock();
        shared.received += 1;
        shared.received
    }

    fn publish(&self, subject: &str, reply: &str, payload: &[u8]) -> Option<()> {
        let mut shared = self.shared.lock();
        let wildcard = subject.rsplit_once('.').map(|(parent, _)| format!("{parent}.*"));
        for key in [Some(subject.to_owned()), wildcard].into_iter().flatten() {
            for (id, stream) in shared.subscribers.get_mut(&key).into_iter().flatten() {
                if self.fault == Fault::DisconnectSubscriber {
                    stream.shutdown(Shutdown::Both).ok()?;
                }
                let reply = if reply.is_empty() {
                    String::new()
                } else {
                    format!("{reply} ")
                };
                let line = format!("MSG {subject} {id} {reply}{}\r\n", payload.len() - 2);
                // Errors only mean that the client has disconnected.
                let _ = stream.write_all(&[line.as_bytes(), payload].concat());
            }
        }
        Some(())
    }
}
