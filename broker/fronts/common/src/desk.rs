//! A frontend's admin endpoint on NATS subjects, open to the same users as the stream API.
//!
//! Users see their own account; system account users see all accounts.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mainstem_core::account::{Account, AccountId};
use mainstem_core::auth::{Guard, Principal};
use mainstem_core::{Injection, Node, Run, Source, Tap};
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::Value;
use tokio::sync::{Semaphore, mpsc};

/// Maximum queued requests; further requests get no response.
const WAITING: usize = 256;
const AT_ONCE: usize = 8;
/// Larger requests get no response.
const MAX_QUESTION_BYTES: usize = 256 << 10;

/// Node settings that an admin endpoint needs.
#[derive(Clone, Debug)]
pub struct Operator {
    pub node_name: String,
    /// Users of this account see all accounts.
    pub system_account: String,
}

pub struct Asked {
    /// One of [`AdminHandler::VERBS`].
    pub verb: &'static str,
    pub account: AccountId,
    /// The requester, if it is a client of this node to which permissions apply.
    pub principal: Option<Principal>,
    /// The requester's name, if it is a configured user connected to this node.
    pub user: Option<Box<str>>,
    /// The request came directly from a client of this node. Otherwise `principal` and `user` are meaningless.
    pub is_from_client: bool,
    pub reply: Box<[u8]>,
    pub body: Bytes,
}

/// Handles a frontend's admin requests.
pub trait Clerk: Sized + Send + Sync + 'static {
    /// A request's subject is this prefix followed by one of the verbs.
    const PREFIX: &'static str;
    const VERBS: &'static [&'static str];
    /// If true, every node responds with its local view. Otherwise the requester's node responds for the whole cluster.
    const ASKS_ALL: bool;
    /// Time limit for handling one request.
    const PATIENCE: Duration;

    /// Whether a restricted principal may make this request: it must not read or change through the API what its
    /// permissions deny.
    fn permits(principal: &Principal, verb: &str, body: &[u8]) -> bool;

    /// Handles a request. `None` sends no response.
    fn answer(
        &self,
        desk: &Desk<Self>,
        asked: &Asked,
    ) -> impl Future<Output = Option<Result<Value, String>>> + Send;
}

#[derive(Serialize)]
struct Answer<'a> {
    node: &'a str,
    process: &'a str,
    /// The number of nodes expected to respond, as far as this node knows.
    nodes: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<Problem>,
}

#[derive(Serialize)]
struct Problem {
    description: String,
}

/// Receives admin requests, runs the handler and publishes the responses.
pub struct Desk<C> {
    clerk: C,
    pub node: Arc<Node>,
    pub operator: Operator,
    /// Distinguishes this process from others.
    pub process: String,
    queue: mpsc::Sender<Asked>,
    attended: Mutex<HashSet<AccountId>>,
}

/// Captures admin requests and queues them.
struct DeskTap<C> {
    queue: mpsc::Sender<Asked>,
    clerk: std::marker::PhantomData<fn(C)>,
}

impl<C: Clerk> Tap for DeskTap<C> {
    fn take(&self, source: Source, run: &Run<'_>) {
        let subject = run.subject.get(C::PREFIX.len()..).unwrap_or_default();
        let Some(verb) = C::VERBS.iter().find(|verb| verb.as_bytes() == subject) else {
            return;
        };
        let conn = crate::local::conn(source.conn).filter(|_| source.node == 0);
        for entry in run.entries.iter().filter(|entry| !run.reply(entry).is_empty()) {
            let body = &run.body(entry)[entry.header_len as usize..];
            if body.len() > MAX_QUESTION_BYTES {
                continue;
            }
            // If the queue is full, the request is dropped without a response.
            let _ = self.queue.try_send(Asked {
                verb,
                account: source.account,
                principal: conn.as_ref().and_then(|conn| conn.restricted_principal()),
                user: conn.as_ref().and_then(|conn| conn.user()),
                is_from_client: conn.is_some(),
                reply: run.reply(entry).into(),
                body: Bytes::copy_from_slice(body),
            });
        }
    }

    fn is_shared(&self) -> bool {
        C::ASKS_ALL
    }
}

struct DeskGuard<C>(std::marker::PhantomData<fn(C)>);

impl<C: Clerk> Guard for DeskGuard<C> {
    fn permits(&self, principal: &Principal, subject: &[u8], payload: &[u8]) -> bool {
        let verb = subject.strip_prefix(C::PREFIX.as_bytes());
        let verb = verb.and_then(|verb| C::VERBS.iter().find(|known| known.as_bytes() == verb));
        verb.is_none_or(|verb| payload.len() <= MAX_QUESTION_BYTES && C::permits(principal, verb, payload))
    }
}

impl<C: Clerk> Desk<C> {
    /// Starts serving requests on the current runtime.
    pub fn open(node: &Arc<Node>, operator: Operator, process: u64, clerk: C) -> Arc<Self> {
        let (queue, waiting) = mpsc::channel(WAITING);
        let desk = Arc::new(Self {
            clerk,
            node: Arc::clone(node),
            operator,
            process: format!("{process:016x}"),
            queue,
            attended: Mutex::default(),
        });
        node.guards
            .add(Arc::new(DeskGuard::<C>(std::marker::PhantomData)));
        desk.attend();
        tokio::spawn(work(Arc::clone(&desk), waiting));
        desk
    }

    /// Adds the request taps to accounts that do not have them yet.
    pub fn attend(&self) {
        let mut attended = self.attended.lock();
        let tap: Arc<dyn Tap> = Arc::new(DeskTap::<C> {
            queue: self.queue.clone(),
            clerk: std::marker::PhantomData,
        });
        for account in self.node.accounts.all().iter() {
            if attended.insert(account.id) {
                for verb in C::VERBS {
                    account.add_tap(format!("{}{verb}", C::PREFIX).as_bytes(), Arc::clone(&tap));
                }
            }
        }
    }

    /// Resolves the account that a request applies to; `None` means all accounts.
    ///
    /// # Errors
    /// The account does not exist, or the requester may not access it.
    pub fn scope(&self, asks: AccountId, wanted: Option<&str>) -> Result<Option<Arc<Account>>, String> {
        let own = self.node.accounts.get(asks).ok_or("account no longer exists")?;
        let sees_all = own.name == self.operator.system_account;
        match wanted {
            None if sees_all => Ok(None),
            None => Ok(Some(own)),
            Some(wanted) if wanted == own.name => Ok(Some(own)),
            Some(_) if !sees_all => Err("permission denied: requires a system account user".to_owned()),
            Some(wanted) => {
                let all = self.node.accounts.all();
                let found = all.iter().find(|account| account.name == wanted).cloned();
                found
                    .map(Some)
                    .ok_or_else(|| format!("account {wanted:?} not found"))
            }
        }
    }

    fn send(&self, asked: &Asked, answer: Result<Value, String>) {
        let Some(account) = self.node.accounts.get(asked.account) else {
            return;
        };
        let (data, error) = match answer {
            Ok(data) => (Some(data), None),
            Err(description) => (None, Some(Problem { description })),
        };
        let answer = Answer {
            node: &self.operator.node_name,
            process: &self.process,
            nodes: if C::ASKS_ALL {
                self.node.connected_peers() + 1
            } else {
                1
            },
            data,
            error,
        };
        // Strings and numbers always serialize.
        let text = serde_json::to_vec(&answer).unwrap_or_default();
        let mut injection = Injection::new(&account);
        injection.push(&asked.reply, &asked.reply, b"", b"", &text);
        self.node.inject(injection);
    }
}

async fn work<C: Clerk>(desk: Arc<Desk<C>>, mut waiting: mpsc::Receiver<Asked>) {
    let places = Arc::new(Semaphore::new(AT_ONCE));
    while let Some(asked) = waiting.recv().await {
        // The semaphore is never closed.
        let Ok(place) = Arc::clone(&places).acquire_owned().await else {
            return;
        };
        let desk = Arc::clone(&desk);
        tokio::spawn(async move {
            let answer = tokio::time::timeout(C::PATIENCE, desk.clerk.answer(&desk, &asked)).await;
            match answer {
                Ok(Some(answer)) => desk.send(&asked, answer),
                Ok(None) => {}
                Err(_) => desk.send(&asked, Err("request timed out".to_owned())),
            }
            drop(place);
        });
    }
}

/// Parses a JSON request body. An empty body yields the default.
///
/// # Errors
/// The JSON parser's message.
pub fn read<Q: Default + serde::de::DeserializeOwned>(body: &[u8]) -> Result<Q, String> {
    match body.trim_ascii() {
        b"" => Ok(Q::default()),
        body => serde_json::from_slice(body).map_err(|problem| problem.to_string()),
    }
}
