//! Publishes the events about clients, and those about this server's shutdown, in the order in which they happen.
//!
//! An event is built only if its subject has a subscriber. It then waits in a bounded queue, so that no worker serializes JSON.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use mainstem_auth::JwtClaims;
use mainstem_core::account::Account;
use mainstem_core::client_events::{ClientDetails, ClientEvent, ClientObserver};
use mainstem_core::config::GLOBAL_ACCOUNT;
use mainstem_core::limits::Limit;
use mainstem_text::time::timestamp;
use serde::Serialize;
use tokio::sync::{mpsc, oneshot};

use super::Context;
use super::envelope::{ServerInfo, TypedEvent, json};
use super::heartbeat::ChangedAccounts;
use super::request::account_token;
use super::statsz::Count;
use super::user_info::{name_tag, nanoseconds, user_of};
use crate::front::Front;
use crate::monitor::is_default;

const MAX_QUEUED_EVENTS: usize = 8192;
/// The pause between events while a worker or a peer is behind.
const BACKOFF: Duration = Duration::from_millis(1);

enum Item {
    Client {
        subject: String,
        /// The account in the event's body.
        account: String,
        at: SystemTime,
        client: Box<ClientDetails>,
    },
    /// An event whose body is the server's description.
    Server(String),
    /// A flush request, answered once all earlier events are published. The answer is whether any event was ever published.
    Flush(oneshot::Sender<bool>),
}

#[derive(Clone)]
pub(super) struct EventQueue {
    system: Arc<Account>,
    server_id: String,
    queue: mpsc::Sender<Item>,
    changed: Arc<ChangedAccounts>,
}

pub(super) fn account_subject(account: &Account, event: &str) -> String {
    ["$SYS.ACCOUNT.", &account_token(&account.name), ".", event].concat()
}

pub(super) fn server_subject(server_id: &str, event: &str) -> String {
    ["$SYS.SERVER.", server_id, ".", event].concat()
}

impl EventQueue {
    pub(super) fn start(context: &Arc<Context>, changed: Arc<ChangedAccounts>) -> Self {
        let (queue, waiting) = mpsc::channel(MAX_QUEUED_EVENTS);
        tokio::spawn(publish_events(Arc::clone(context), waiting));
        let events = Self {
            system: Arc::clone(&context.account),
            server_id: context.front.server_id.clone(),
            queue,
            changed,
        };
        context.front.node.client_events.set_observer(events.clone());
        events
    }

    /// Publishes an event about this server.
    pub(super) fn announce(&self, event: &str) {
        self.push(server_subject(&self.server_id, event), Item::Server);
    }

    /// Waits until the queued events are published. Returns whether any event was ever published.
    pub(super) async fn flush(&self) -> bool {
        let (flush, flushed) = oneshot::channel();
        self.queue.send(Item::Flush(flush)).await.is_ok() && flushed.await.unwrap_or_default()
    }

    fn push(&self, subject: String, item: impl FnOnce(String) -> Item) {
        if self.system.has_receivers(subject.as_bytes()) {
            match self.queue.try_reserve() {
                Ok(slot) => slot.send(item(subject)),
                Err(_) => Limit::SystemEvents.report("dropped an event"),
            }
        }
    }
}

impl ClientObserver for EventQueue {
    fn observe(&self, event: ClientEvent<'_>, describe: &dyn Fn() -> ClientDetails) {
        let (subject, account) = match event {
            ClientEvent::Connect(account) => (account_subject(account, "CONNECT"), Some(account)),
            ClientEvent::Disconnect(account) => (account_subject(account, "DISCONNECT"), Some(account)),
            ClientEvent::LoginFailure => (server_subject(&self.server_id, "CLIENT.AUTH.ERR"), None),
        };
        self.push(subject, |subject| Item::Client {
            subject,
            account: account.map_or(GLOBAL_ACCOUNT, |account| &account.name).to_owned(),
            at: SystemTime::now(),
            client: Box::new(describe()),
        });
        if let Some(account) = account {
            self.changed.mark(&self.system, account);
        }
    }
}

async fn publish_events(context: Arc<Context>, mut waiting: mpsc::Receiver<Item>) {
    let front = &context.front;
    let mut has_published = false;
    while let Some(item) = waiting.recv().await {
        match item {
            Item::Client {
                subject,
                account,
                at,
                client,
            } => context.publish(&subject, &client_event(front, &account, at, &client)),
            Item::Server(subject) => context.publish(&subject, &json(&ServerInfo::next(front))),
            Item::Flush(flushed) => {
                // The caller may have stopped waiting.
                let _ = flushed.send(has_published);
                continue;
            }
        }
        has_published = true;
        if front.node.is_full() {
            tokio::time::sleep(BACKOFF).await;
        }
    }
}

#[derive(Serialize)]
struct ClientBody<'a> {
    client: ClientInfo<'a>,
    #[serde(flatten)]
    end: Option<End<'a>>,
}

#[derive(Serialize)]
struct End<'a> {
    /// The traffic that the client sent.
    sent: Count,
    received: Count,
    reason: &'a str,
}

#[derive(Serialize)]
struct ClientInfo<'a> {
    start: String,
    host: String,
    #[serde(skip_serializing_if = "is_default")]
    id: u64,
    acc: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    user: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    name: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    lang: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    ver: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    rtt: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stop: Option<String>,
    #[serde(skip_serializing_if = "str::is_empty")]
    issuer_key: &'a str,
    name_tag: String,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    tags: &'a [String],
    kind: &'static str,
    #[serde(skip_serializing_if = "str::is_empty")]
    client_type: &'static str,
    /// MQTT's client ID.
    #[serde(skip_serializing_if = "str::is_empty")]
    client_id: &'a str,
}

fn client_event(front: &Front, account: &str, at: SystemTime, client: &ClientDetails) -> String {
    let has_ended = !client.reason.is_empty();
    let principal = client.principal.as_ref();
    let jwt = principal.and_then(|principal| JwtClaims::of(principal.jwt_user()?));
    let (name, client_id) = match client.protocol {
        "mqtt" => ("", &*client.name),
        _ => (&*client.name, ""),
    };
    let is_leaf = client.protocol == crate::leaf::PROTOCOL;
    let count = |msgs, bytes| Count { msgs, bytes };
    let body = ClientBody {
        client: ClientInfo {
            start: timestamp(client.since),
            host: client.host.to_string(),
            id: client.id,
            acc: account,
            user: principal.and_then(user_of).unwrap_or(&client.user),
            name,
            lang: &client.software[0],
            ver: &client.software[1],
            rtt: client.rtt.map(nanoseconds),
            stop: has_ended.then(|| timestamp(at)),
            issuer_key: jwt.map_or("", JwtClaims::issuer_key),
            name_tag: name_tag(front, account),
            tags: jwt.map(JwtClaims::tags).unwrap_or_default(),
            kind: if is_leaf { "Leafnode" } else { "Client" },
            client_type: match client.protocol {
                _ if is_leaf => "",
                "nats" if client.is_websocket => "websocket",
                protocol => protocol,
            },
            client_id,
        },
        end: has_ended.then(|| End {
            sent: count(client.traffic.in_msgs, client.traffic.in_bytes),
            received: count(client.traffic.out_msgs, client.traffic.out_bytes),
            reason: &client.reason,
        }),
    };
    let kind = if has_ended {
        "client_disconnect"
    } else {
        "client_connect"
    };
    TypedEvent::new(front, kind, at).with(&body)
}

#[cfg(test)]
mod tests {
    use mainstem_core::account::Accounts;
    use mainstem_core::{ImportContext, Run, Source, Tap};

    use super::*;

    struct Listener;

    impl Tap for Listener {
        fn take(&self, _source: Source, _: Option<&ImportContext<'_>>, _run: &Run<'_>) {}
    }

    #[test]
    fn only_wanted_events_are_queued_and_an_overflow_is_counted() {
        let (queue, mut waiting) = mpsc::channel(1);
        let events = EventQueue {
            system: Accounts::default().global(),
            server_id: "N".to_owned(),
            queue,
            changed: Arc::default(),
        };
        events.system.add_tap(b"$SYS.SERVER.N.WANTED", Arc::new(Listener));
        let before = Limit::SystemEvents.refusals();
        for event in ["UNWANTED", "WANTED", "WANTED"] {
            events.announce(event);
        }
        assert_eq!(Limit::SystemEvents.refusals(), before + 1);
        assert!(matches!(waiting.try_recv(), Ok(Item::Server(subject)) if subject.ends_with(".WANTED")));
        events.announce("WANTED");
        assert_eq!(waiting.len(), 1);
    }
}
