//! Requests of operators over NATS: who may ask the API about streams may ask about a front.
//!
//! Users see their own account, those of the system account see all.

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

/// Requests that wait at most; more are not answered.
const WAITING: usize = 256;
/// Requests that are worked on at once.
const AT_ONCE: usize = 8;
/// Longer requests are not answered.
const MAX_QUESTION_BYTES: usize = 256 << 10;

/// What has to be known of the node to answer for it.
#[derive(Clone, Debug)]
pub struct Operator {
    pub node_name: String,
    /// Its users see all accounts.
    pub system_account: String,
}

/// A request.
pub struct Asked {
    /// One of [`Clerk::VERBS`].
    pub verb: &'static str,
    pub account: AccountId,
    /// The requester, if it is a client of this node to which permissions apply.
    pub principal: Option<Principal>,
    /// The requester's name, if it is a configured user connected to this node.
    pub user: Option<Box<str>>,
    /// It came straight from a client of this node. Otherwise `principal` and `user` say nothing.
    pub is_from_client: bool,
    pub reply: Box<[u8]>,
    pub body: Bytes,
}

/// Who knows the answers.
pub trait Clerk: Sized + Send + Sync + 'static {
    /// What the subjects of requests begin with, and how they end.
    const PREFIX: &'static str;
    const VERBS: &'static [&'static str];
    /// Each node answers, for what it knows. Otherwise the one that the asker is connected to answers for all.
    const ASKS_ALL: bool;
    /// How long an answer may take.
    const PATIENCE: Duration;

    /// Whether a restricted principal may make this request: it must not read or change through the API what its
    /// permissions deny.
    fn permits(principal: &Principal, verb: &str, body: &[u8]) -> bool;

    /// `None`: there is nothing to say.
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
    /// How many nodes are asked, as this one knows.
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

/// Where requests come to.
pub struct Desk<C> {
    clerk: C,
    pub node: Arc<Node>,
    pub operator: Operator,
    /// Tells this process from others.
    pub process: String,
    queue: mpsc::Sender<Asked>,
    attended: Mutex<HashSet<AccountId>>,
}

/// Takes the requests of clients.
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
            // Whoever asks too much waits in vain.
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
    /// Answers from now on, on the runtime on which this is called.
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

    /// Takes the requests of accounts that are new.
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

    /// The account that a request is about; `None`: all.
    ///
    /// # Errors
    /// There is none of this name, or it is not the asker's business.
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

/// Reads the body of a request; an empty one asks for nothing in particular.
///
/// # Errors
/// In the words of the parser.
pub fn read<Q: Default + serde::de::DeserializeOwned>(body: &[u8]) -> Result<Q, String> {
    match body.trim_ascii() {
        b"" => Ok(Q::default()),
        body => serde_json::from_slice(body).map_err(|problem| problem.to_string()),
    }
}
