//! Monitoring requests on the system account, as sent by `nats server list` and related commands. All nodes answer
//! `$SYS.REQ.SERVER.PING`, and one answers `$SYS.REQ.SERVER.<id>.<kind>`. Responses come from the same handlers as HTTP
//! monitoring.
//!
//! Deliberate differences from nats-server: there is no response for endpoints that monitoring lacks, or for requests that
//! change a server (`RELOAD`, `KICK`, `LDM`). No events are published (`$SYS.SERVER.*`, `$SYS.ACCOUNT.*`).

mod envelope;
mod options;
mod statsz;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use front_jetstream::NOT_LEADER;
use mainstem_core::account::Account;
use mainstem_core::{Injection, Run, Source, Tap};
use mainstem_monitoring::{Handler, Registry, Reply, Request};
use tokio::sync::{Semaphore, mpsc};

use crate::front::Front;
use crate::monitor::MonitorSource;
pub(crate) use envelope::ServerInfo;
use options::Filter;

const PREFIX: &str = "$SYS.REQ.SERVER.";
const PING: &str = "PING";
/// Requests beyond this many are dropped.
const WAITING: usize = 256;
const AT_ONCE: usize = 8;
/// A request that takes longer gets no response.
const PATIENCE: Duration = Duration::from_secs(10);

/// The type of request, selected by the subject's last token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// The server's name, host and ID.
    Identity,
    /// The server's statistics.
    Stats,
    /// The response of the monitoring endpoint at this path.
    Monitoring(&'static str),
}

/// The request types by subject token.
const KINDS: &[(&str, Kind)] = &[
    ("IDZ", Kind::Identity),
    ("STATSZ", Kind::Stats),
    ("VARZ", Kind::Monitoring("/varz")),
    ("CONNZ", Kind::Monitoring("/connz")),
    ("ROUTEZ", Kind::Monitoring("/routez")),
    ("SUBSZ", Kind::Monitoring("/subsz")),
    ("ACCOUNTZ", Kind::Monitoring("/accountz")),
    ("JSZ", Kind::Monitoring("/jsz")),
    ("RAFTZ", Kind::Monitoring("/raftz")),
    ("BRIDGEZ", Kind::Monitoring("/bridgez")),
    ("HEALTHZ", Kind::Monitoring("/healthz")),
];

impl Kind {
    /// Parses a subject without its [`PREFIX`]. The first token is this server's ID or `PING`.
    fn parse(subject: &str) -> Option<Self> {
        match subject.split_once('.') {
            None => Some(Self::Stats),
            Some((_, last)) => {
                let found = KINDS.iter().find(|(name, _)| *name == last);
                found.map(|(_, kind)| *kind)
            }
        }
    }
}

/// Starts serving system account requests with the endpoints registered so far. Spawns tasks on the current runtime.
pub fn serve(front: &Arc<Front>, source: &Arc<dyn MonitorSource>, registry: &Registry) {
    let account = front.node.accounts.get_or_create(&front.system_account);
    let (queue, waiting) = mpsc::channel(WAITING);
    let tap: Arc<dyn Tap> = Arc::new(SystemTap(queue));
    account.add_tap(format!("{PREFIX}{PING}").as_bytes(), Arc::clone(&tap));
    for target in [PING, &front.server_id] {
        for (name, kind) in KINDS {
            let is_served = match kind {
                Kind::Monitoring(path) => registry.handler(path).is_some(),
                _ => true,
            };
            if is_served {
                account.add_tap(format!("{PREFIX}{target}.{name}").as_bytes(), Arc::clone(&tap));
            }
        }
    }
    let handlers = KINDS.iter().filter_map(|(_, kind)| match kind {
        Kind::Monitoring(path) => Some((*path, registry.handler(path)?)),
        _ => None,
    });
    let desk = Arc::new(Desk {
        front: Arc::clone(front),
        source: Arc::clone(source),
        account,
        handlers: handlers.collect(),
        sequence: AtomicU64::new(0),
    });
    tokio::spawn(work(desk, waiting));
}

/// Queues system requests, which can come from clients of any node.
struct SystemTap(mpsc::Sender<Asked>);

struct Asked {
    kind: Kind,
    reply: Bytes,
    body: Bytes,
}

impl Tap for SystemTap {
    fn sends_replies(&self) -> bool {
        true
    }

    fn take(&self, _source: Source, run: &Run<'_>) {
        let subject = run.subject.get(PREFIX.len()..).unwrap_or_default();
        let Some(kind) = std::str::from_utf8(subject).ok().and_then(Kind::parse) else {
            return;
        };
        for entry in run.entries {
            let reply = run.reply(entry);
            if reply.is_empty() {
                continue;
            }
            let (_, body) = run.bytes(entry.body).split_at(entry.header_len as usize);
            // If the queue is full, the request gets no response.
            let _ = self.0.try_send(Asked {
                kind,
                reply: Bytes::copy_from_slice(reply),
                body: Bytes::copy_from_slice(body),
            });
        }
    }

    fn is_shared(&self) -> bool {
        true
    }
}

async fn work(desk: Arc<Desk>, mut waiting: mpsc::Receiver<Asked>) {
    let places = Arc::new(Semaphore::new(AT_ONCE));
    while let Some(asked) = waiting.recv().await {
        // The semaphore is never closed.
        let Ok(place) = Arc::clone(&places).acquire_owned().await else {
            return;
        };
        let desk = Arc::clone(&desk);
        tokio::spawn(async move {
            if let Ok(Some(answer)) = tokio::time::timeout(PATIENCE, desk.answer(&asked)).await {
                desk.send(&asked.reply, answer.as_bytes());
            }
            drop(place);
        });
    }
}

/// Answers system requests.
struct Desk {
    front: Arc<Front>,
    source: Arc<dyn MonitorSource>,
    account: Arc<Account>,
    /// Monitoring handlers by path.
    handlers: Vec<(&'static str, Handler)>,
    /// Sequence number of the last response.
    sequence: AtomicU64,
}

impl Desk {
    /// Builds the response, or returns `None` if the request does not apply to this server.
    async fn answer(&self, asked: &Asked) -> Option<String> {
        if asked.kind == Kind::Identity {
            return Some(self.server().identity());
        }
        let options = match options::read(&asked.body) {
            Ok(options) => options,
            Err(problem) => return Some(self.server().error(400, &problem)),
        };
        if !Filter::read(&options).lets_pass(&self.server()) {
            return None;
        }
        match asked.kind {
            Kind::Identity => None,
            Kind::Stats => {
                let (server, accounts) = (self.source.server().await, self.source.accounts().await);
                Some(self.numbered().statsz(&statsz::statsz(&server, &accounts)))
            }
            Kind::Monitoring(path) => {
                let (_, handler) = self.handlers.iter().find(|(served, _)| *served == path)?;
                let request = Request {
                    path: path.to_owned(),
                    query: options::query(path, &options),
                };
                self.monitoring(path, handler(request).await)
            }
        }
    }

    fn monitoring(&self, path: &str, reply: Reply) -> Option<String> {
        Some(match reply {
            Reply::Error { message, .. } if message == NOT_LEADER => return None,
            Reply::Json { status, body } if path == "/healthz" => self.numbered().health(status, &body),
            Reply::Json { body, .. } => self.numbered().data(&body),
            Reply::Error { status, message } => self.numbered().error(status, &message),
            Reply::Html(text) | Reply::Text { body: text, .. } => self.numbered().error(500, &text),
        })
    }

    fn numbered(&self) -> ServerInfo {
        ServerInfo {
            seq: self.sequence.fetch_add(1, Ordering::Relaxed) + 1,
            ..self.server()
        }
    }

    fn server(&self) -> ServerInfo {
        ServerInfo::of(&self.front)
    }

    fn send(&self, to: &[u8], payload: &[u8]) {
        let mut injection = Injection::new(&self.account);
        injection.push(to, to, b"", b"", payload);
        self.front.node.inject(injection);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subjects() {
        assert_eq!(Kind::parse("PING"), Some(Kind::Stats));
        assert_eq!(Kind::parse("PING.VARZ"), Some(Kind::Monitoring("/varz")));
        assert_eq!(Kind::parse("NABC.IDZ"), Some(Kind::Identity));
        assert_eq!(Kind::parse("PING.NOPE"), None);
        assert_eq!(Kind::parse("PING.VARZ.x"), None);
    }
}
