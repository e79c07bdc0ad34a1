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
use options::ServerFilter;

const PREFIX: &str = "$SYS.REQ.SERVER.";
const PING: &str = "PING";
/// Capacity of the request queue. Further requests are dropped.
const MAX_QUEUED_REQUESTS: usize = 256;
const MAX_CONCURRENT_REQUESTS: usize = 8;
/// Time limit for handling a request; a request that exceeds it gets no response.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The type of request, selected by the subject's last token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequestKind {
    /// The server's name, host and ID.
    Identity,
    /// The server's statistics.
    Stats,
    /// The response of the monitoring endpoint at this path.
    Monitoring(&'static str),
}

/// The request types by subject token.
const KINDS: &[(&str, RequestKind)] = &[
    ("IDZ", RequestKind::Identity),
    ("STATSZ", RequestKind::Stats),
    ("VARZ", RequestKind::Monitoring("/varz")),
    ("CONNZ", RequestKind::Monitoring("/connz")),
    ("ROUTEZ", RequestKind::Monitoring("/routez")),
    ("SUBSZ", RequestKind::Monitoring("/subsz")),
    ("ACCOUNTZ", RequestKind::Monitoring("/accountz")),
    ("JSZ", RequestKind::Monitoring("/jsz")),
    ("RAFTZ", RequestKind::Monitoring("/raftz")),
    ("BRIDGEZ", RequestKind::Monitoring("/bridgez")),
    ("HEALTHZ", RequestKind::Monitoring("/healthz")),
];

impl RequestKind {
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
    let (queue, waiting) = mpsc::channel(MAX_QUEUED_REQUESTS);
    let tap: Arc<dyn Tap> = Arc::new(SystemTap(queue));
    account.add_tap(format!("{PREFIX}{PING}").as_bytes(), Arc::clone(&tap));
    for target in [PING, &front.server_id] {
        for (name, kind) in KINDS {
            let is_served = match kind {
                RequestKind::Monitoring(path) => registry.handler(path).is_some(),
                _ => true,
            };
            if is_served {
                account.add_tap(format!("{PREFIX}{target}.{name}").as_bytes(), Arc::clone(&tap));
            }
        }
    }
    let handlers = KINDS.iter().filter_map(|(_, kind)| match kind {
        RequestKind::Monitoring(path) => Some((*path, registry.handler(path)?)),
        _ => None,
    });
    let system_handler = Arc::new(SystemHandler {
        front: Arc::clone(front),
        source: Arc::clone(source),
        account,
        handlers: handlers.collect(),
        sequence: AtomicU64::new(0),
    });
    tokio::spawn(serve_requests(system_handler, waiting));
}

/// Queues system requests, which can come from clients of any node.
struct SystemTap(mpsc::Sender<SystemRequest>);

struct SystemRequest {
    kind: RequestKind,
    reply: Bytes,
    body: Bytes,
}

impl Tap for SystemTap {
    fn sends_replies(&self) -> bool {
        true
    }

    fn take(&self, _source: Source, run: &Run<'_>) {
        let subject = run.subject.get(PREFIX.len()..).unwrap_or_default();
        let Some(kind) = std::str::from_utf8(subject).ok().and_then(RequestKind::parse) else {
            return;
        };
        for entry in run.entries {
            let reply = run.reply(entry);
            if reply.is_empty() {
                continue;
            }
            let (_, body) = run.bytes(entry.body).split_at(entry.header_len as usize);
            // If the queue is full, the request gets no response.
            let _ = self.0.try_send(SystemRequest {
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

async fn serve_requests(system_handler: Arc<SystemHandler>, mut waiting: mpsc::Receiver<SystemRequest>) {
    let permits = Arc::new(Semaphore::new(MAX_CONCURRENT_REQUESTS));
    while let Some(system_request) = waiting.recv().await {
        // The semaphore is never closed.
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else {
            return;
        };
        let system_handler = Arc::clone(&system_handler);
        tokio::spawn(async move {
            if let Ok(Some(response)) =
                tokio::time::timeout(REQUEST_TIMEOUT, system_handler.respond(&system_request)).await
            {
                system_handler.send(&system_request.reply, response.as_bytes());
            }
            drop(permit);
        });
    }
}

/// Answers system requests.
struct SystemHandler {
    front: Arc<Front>,
    source: Arc<dyn MonitorSource>,
    account: Arc<Account>,
    /// Monitoring handlers by path.
    handlers: Vec<(&'static str, Handler)>,
    /// Sequence number of the last response.
    sequence: AtomicU64,
}

impl SystemHandler {
    /// Builds the response, or returns `None` if the request does not apply to this server.
    async fn respond(&self, system_request: &SystemRequest) -> Option<String> {
        if system_request.kind == RequestKind::Identity {
            return Some(self.server().identity_response());
        }
        let options = match options::read(&system_request.body) {
            Ok(options) => options,
            Err(problem) => return Some(self.server().error_response(400, &problem)),
        };
        if !ServerFilter::read(&options).matches(&self.server()) {
            return None;
        }
        match system_request.kind {
            RequestKind::Identity => None,
            RequestKind::Stats => {
                let server = self.source.server().await;
                let accounts = self.source.accounts().await;
                Some(self.next_envelope().statsz(&statsz::statsz(&server, &accounts)))
            }
            RequestKind::Monitoring(path) => {
                let (_, handler) = self.handlers.iter().find(|(served, _)| *served == path)?;
                let request = Request {
                    path: path.to_owned(),
                    query: options::query(path, &options),
                };
                self.wrap_reply(path, handler(request).await)
            }
        }
    }

    fn wrap_reply(&self, path: &str, reply: Reply) -> Option<String> {
        Some(match reply {
            Reply::Error { message, .. } if message == NOT_LEADER => return None,
            Reply::Json { status, body } if path == "/healthz" => {
                self.next_envelope().health_response(status, &body)
            }
            Reply::Json { body, .. } => self.next_envelope().data_response(&body),
            Reply::Error { status, message } => self.next_envelope().error_response(status, &message),
            Reply::Html(text) | Reply::Text { body: text, .. } => {
                self.next_envelope().error_response(500, &text)
            }
        })
    }

    fn next_envelope(&self) -> ServerInfo {
        ServerInfo {
            seq: self.sequence.fetch_add(1, Ordering::Relaxed) + 1,
            ..self.server()
        }
    }

    fn server(&self) -> ServerInfo {
        ServerInfo::new(&self.front)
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
    fn subjects_parse_to_request_kinds() {
        assert_eq!(RequestKind::parse("PING"), Some(RequestKind::Stats));
        assert_eq!(
            RequestKind::parse("PING.VARZ"),
            Some(RequestKind::Monitoring("/varz"))
        );
        assert_eq!(RequestKind::parse("NABC.IDZ"), Some(RequestKind::Identity));
        assert_eq!(RequestKind::parse("PING.NOPE"), None);
        assert_eq!(RequestKind::parse("PING.VARZ.x"), None);
    }
}
