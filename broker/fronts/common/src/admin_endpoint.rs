//! A frontend's admin endpoint on NATS subjects, open to the same users as the stream API.
//!
//! Users see their own account; system account users see all accounts.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mainstem_core::account::{Account, AccountId};
use mainstem_core::auth::{Guard, Principal};
use mainstem_core::{ImportContext, Injection, Node, Run, Source, Tap};
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::Value;
use tokio::sync::{Semaphore, mpsc};

/// Maximum queued requests; further requests get no response.
const MAX_QUEUED_REQUESTS: usize = 256;
const MAX_CONCURRENT_REQUESTS: usize = 8;
/// Larger requests get no response.
const MAX_REQUEST_BYTES: usize = 256 << 10;

/// Node settings that an admin endpoint needs.
#[derive(Clone, Debug)]
pub struct AdminSettings {
    pub node_name: String,
    /// Users of this account see all accounts.
    pub system_account: String,
}

pub struct AdminRequest {
    /// One of [`AdminHandler::VERBS`].
    pub verb: &'static str,
    pub account: AccountId,
    /// The requester, if it is a client of this node to which permissions apply.
    pub principal: Option<Principal>,
    /// The requester's [grant](Principal::owner), if it is a user connected to this node.
    pub user: Option<Box<str>>,
    /// The request came directly from a client of this node. Otherwise `principal` and `user` are meaningless.
    pub is_from_client: bool,
    /// The publisher, for a response that [nobody else receives](Node::inject_privately).
    pub source: Source,
    pub reply: Box<[u8]>,
    pub body: Bytes,
}

/// Handles a frontend's admin requests.
pub trait AdminHandler: Sized + Send + Sync + 'static {
    /// A request's subject is this prefix followed by one of the verbs.
    const PREFIX: &'static str;
    const VERBS: &'static [&'static str];
    /// If true, every node responds with its local view. Otherwise the requester's node responds for the whole cluster.
    const IS_BROADCAST: bool;
    /// Time limit for handling one request.
    const TIMEOUT: Duration;

    /// Whether a restricted principal may make this request: it must not read or change through the API what its
    /// permissions deny.
    fn permits(principal: &Principal, verb: &str, body: &[u8]) -> bool;

    /// Handles a request. `None` sends no response.
    fn handle(
        &self,
        endpoint: &AdminEndpoint<Self>,
        request: &AdminRequest,
    ) -> impl Future<Output = Option<Result<Value, String>>> + Send;
}

#[derive(Serialize)]
struct AdminResponse<'a> {
    node: &'a str,
    process: &'a str,
    /// The number of nodes expected to respond, as far as this node knows.
    nodes: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<ResponseError>,
}

#[derive(Serialize)]
struct ResponseError {
    description: String,
}

/// Receives admin requests, runs the handler and publishes the responses.
pub struct AdminEndpoint<C> {
    handler: C,
    pub node: Arc<Node>,
    pub settings: AdminSettings,
    /// Distinguishes this process from others.
    pub process: String,
    queue: mpsc::Sender<AdminRequest>,
    registered: Mutex<HashSet<AccountId>>,
}

/// Captures admin requests and queues them.
struct AdminTap<C> {
    queue: mpsc::Sender<AdminRequest>,
    handler: std::marker::PhantomData<fn(C)>,
}

impl<C: AdminHandler> Tap for AdminTap<C> {
    fn take(&self, source: Source, _: Option<&ImportContext<'_>>, run: &Run<'_>) {
        let subject = run.subject.get(C::PREFIX.len()..).unwrap_or_default();
        let Some(verb) = C::VERBS.iter().find(|verb| verb.as_bytes() == subject) else {
            return;
        };
        let conn = crate::local::conn(source.conn).filter(|_| source.node == 0);
        for entry in run.entries.iter().filter(|entry| !run.reply(entry).is_empty()) {
            let body = &run.body(entry)[entry.header_len as usize..];
            if body.len() > MAX_REQUEST_BYTES {
                continue;
            }
            // If the queue is full, the request is dropped without a response.
            let _ = self.queue.try_send(AdminRequest {
                verb,
                account: source.account,
                principal: conn.as_ref().and_then(|conn| conn.restricted_principal()),
                user: conn.as_ref().and_then(|conn| conn.owner()),
                is_from_client: conn.is_some(),
                source,
                reply: run.reply(entry).into(),
                body: Bytes::copy_from_slice(body),
            });
        }
    }

    fn is_shared(&self) -> bool {
        C::IS_BROADCAST
    }
}

struct AdminGuard<C>(std::marker::PhantomData<fn(C)>);

impl<C: AdminHandler> Guard for AdminGuard<C> {
    fn permits(&self, principal: &Principal, subject: &[u8], payload: &[u8]) -> bool {
        let verb = subject.strip_prefix(C::PREFIX.as_bytes());
        let verb = verb.and_then(|verb| C::VERBS.iter().find(|known| known.as_bytes() == verb));
        verb.is_none_or(|verb| payload.len() <= MAX_REQUEST_BYTES && C::permits(principal, verb, payload))
    }
}

impl<C: AdminHandler> AdminEndpoint<C> {
    /// Starts serving requests on the current runtime.
    pub fn open(node: &Arc<Node>, settings: AdminSettings, process: u64, handler: C) -> Arc<Self> {
        let (queue, requests) = mpsc::channel(MAX_QUEUED_REQUESTS);
        let endpoint = Arc::new(Self {
            handler,
            node: Arc::clone(node),
            settings,
            process: format!("{process:016x}"),
            queue,
            registered: Mutex::default(),
        });
        node.guards
            .add(Arc::new(AdminGuard::<C>(std::marker::PhantomData)));
        endpoint.register_accounts();
        tokio::spawn(serve_requests(Arc::clone(&endpoint), requests));
        endpoint
    }

    /// Adds the request taps to accounts that do not have them yet.
    pub fn register_accounts(&self) {
        let mut registered = self.registered.lock();
        let tap: Arc<dyn Tap> = Arc::new(AdminTap::<C> {
            queue: self.queue.clone(),
            handler: std::marker::PhantomData,
        });
        for account in self.node.accounts.all().iter() {
            if registered.insert(account.id) {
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
    pub fn scope(&self, requester: AccountId, wanted: Option<&str>) -> Result<Option<Arc<Account>>, String> {
        let own = self
            .node
            .accounts
            .get(requester)
            .ok_or("account no longer exists")?;
        let sees_all = own.name == self.settings.system_account;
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

    fn send(&self, request: &AdminRequest, response: Result<Value, String>) {
        let Some(account) = self.node.accounts.get(request.account) else {
            return;
        };
        let (data, error) = match response {
            Ok(data) => (Some(data), None),
            Err(description) => (None, Some(ResponseError { description })),
        };
        let response = AdminResponse {
            node: &self.settings.node_name,
            process: &self.process,
            nodes: if C::IS_BROADCAST {
                self.node.connected_peers() + 1
            } else {
                1
            },
            data,
            error,
        };
        // Strings and numbers always serialize.
        let text = serde_json::to_vec(&response).unwrap_or_default();
        let mut injection = Injection::new(&account);
        injection.push(&request.reply, &request.reply, b"", b"", &text);
        self.node.inject(injection);
    }
}

async fn serve_requests<C: AdminHandler>(
    endpoint: Arc<AdminEndpoint<C>>,
    mut requests: mpsc::Receiver<AdminRequest>,
) {
    let permits = Arc::new(Semaphore::new(MAX_CONCURRENT_REQUESTS));
    while let Some(request) = requests.recv().await {
        // The semaphore is never closed.
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else {
            return;
        };
        let endpoint = Arc::clone(&endpoint);
        tokio::spawn(async move {
            let response =
                tokio::time::timeout(C::TIMEOUT, endpoint.handler.handle(&endpoint, &request)).await;
            match response {
                Ok(Some(response)) => endpoint.send(&request, response),
                Ok(None) => {}
                Err(_) => endpoint.send(&request, Err("request timed out".to_owned())),
            }
            drop(permit);
        });
    }
}

/// Parses a JSON request body. An empty body yields the default.
///
/// # Errors
/// The JSON parser's message.
pub fn parse_body<Q: Default + serde::de::DeserializeOwned>(body: &[u8]) -> Result<Q, String> {
    match body.trim_ascii() {
        b"" => Ok(Q::default()),
        body => mainstem_text::json::from_slice(body).map_err(|error| error.to_string()),
    }
}
