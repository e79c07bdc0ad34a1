//! Operators' requests through the system account: `$SYS.REQ.SERVER.PING`, which all nodes answer, and
//! `$SYS.REQ.SERVER.<id>.<kind>` for one of them. `nats server list` and its relatives ask them. What is answered is what
//! monitoring answers over HTTP, from the same handlers.
//!
//! Deliberate deviations: what monitoring does not have is not answered, nor is what changes a server (`RELOAD`, `KICK`,
//! `LDM`); nothing is published by itself (`$SYS.SERVER.*`, `$SYS.ACCOUNT.*`).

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
/// Requests that wait at most; more are not answered.
const WAITING: usize = 256;
/// Requests that are worked on at once.
const AT_ONCE: usize = 8;
/// How long an answer may take.
const PATIENCE: Duration = Duration::from_secs(10);

/// What can be asked, by the last token of the subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Who the server is.
    Identity,
    /// What it counts.
    Stats,
    /// What monitoring answers for a path.
    Monitoring(&'static str),
}

/// All of them.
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
    /// Reads a subject behind [`PREFIX`], which names this server or all.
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

/// Answers the system account's requests from now on, with the endpoints that are registered. Tasks run on the runtime on
/// which this is called.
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

/// Takes the requests. They come from clients of all nodes.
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
            // Whoever asks too much waits in vain.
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

/// Who answers.
struct Desk {
    front: Arc<Front>,
    source: Arc<dyn MonitorSource>,
    account: Arc<Account>,
    /// By path.
    handlers: Vec<(&'static str, Handler)>,
    /// Answers so far.
    sequence: AtomicU64,
}

impl Desk {
    /// `None`: another server is asked, or none.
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
