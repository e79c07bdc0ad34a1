//! A NATS client. It reaches JetStream through the API subjects, under its principal's permissions.

mod conn;
mod publish;
mod pull;

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use mainstem_core::auth::Principal;
use mainstem_core::{Conn, Worker, subject};
use serde_json::Value;
use tokio::sync::oneshot;

use self::conn::{ClientIo, LIVE_PREFIX, NO_RESPONDERS, NoFrames, RESPONSE_PREFIX, Request, Shared, status};
pub use self::publish::{PendingReceipt, Publish, Receipt};
pub use self::pull::{Pull, Start};
use crate::{Clients, Error, Inbox, Kind, Message, Result, check_length};

/// Timeout for JetStream API requests. JetStream sends no response when an outcome is unknown.
const API_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_SUBJECT_BYTES: usize = 2048;

pub struct Client {
    clients: Arc<Clients>,
    principal: Principal,
    handle: ConnHandle,
    shared: Arc<Shared>,
    /// The generation of the users before `principal` was last renewed.
    generation: u64,
    /// Subscribed filters and queue groups, whose permissions are rechecked after each reload.
    filters: Vec<(String, Option<String>)>,
    inbox_prefix: String,
    last_inbox: AtomicU64,
}

/// Handle to the client's connection on its worker.
#[derive(Clone)]
struct ConnHandle {
    node: Arc<mainstem_core::Node>,
    worker: usize,
    conn: u64,
}

impl ConnHandle {
    fn call(&self, call: impl FnOnce(&Worker, &Rc<Conn>) + Send + 'static) {
        let conn = self.conn;
        self.node.call(self.worker, move |worker| {
            if let Some(conn) = worker.conn(conn) {
                call(worker, &conn);
            }
        });
    }

    fn unsubscribe(&self, id: Vec<u8>) {
        self.call(move |worker, conn| {
            conn.subscription(&id)
                .iter()
                .for_each(|found| worker.unsubscribe(found))
        });
    }
}

/// A request in flight.
struct PendingResponse {
    handle: ConnHandle,
    shared: Arc<Shared>,
    inbox: String,
    receiver: oneshot::Receiver<Message>,
}

impl PendingResponse {
    async fn wait(mut self, timeout: Duration) -> Result<Message> {
        Ok(tokio::time::timeout(timeout, &mut self.receiver).await??)
    }
}

impl Drop for PendingResponse {
    fn drop(&mut self) {
        self.shared.requests.lock().remove(self.inbox.as_bytes());
        self.handle
            .unsubscribe(subscription_id(RESPONSE_PREFIX, &self.inbox));
    }
}

impl Client {
    pub fn connect(clients: &Arc<Clients>, principal: &Principal) -> Self {
        let node = &clients.node;
        let generation = clients.access.generation();
        let principal = clients
            .access
            .renew(&principal.clone().without_expiry())
            .unwrap_or_else(|_| Principal::unauthenticated(Arc::clone(principal.account())));
        let handle = ConnHandle {
            node: Arc::clone(node),
            worker: node.assign_worker(),
            conn: node.next_conn_id(),
        };
        let shared = Arc::new(Shared {
            inbox: Inbox::new(node.output_budget()),
            arrived: tokio::sync::Notify::new(),
            requests: parking_lot::Mutex::default(),
            http_context: parking_lot::Mutex::default(),
        });
        let id = handle.conn;
        let io = ClientIo(Arc::clone(&shared));
        let conn_principal = principal.clone();
        node.call(handle.worker, move |worker| {
            let conn = Conn::new(id, conn_principal.account().id, &NoFrames, Box::new(io));
            conn.set_filters_runs(true);
            worker.add(&conn);
            worker.set_principal(&conn, &conn_principal);
        });
        let inbox_prefix = format!("_INBOX.{:032x}", rand::random::<u128>());
        Self {
            clients: Arc::clone(clients),
            principal,
            handle,
            shared,
            generation,
            filters: Vec::new(),
            inbox_prefix,
            last_inbox: AtomicU64::new(0),
        }
    }

    pub async fn subscribe(&mut self, filter: &str, queue: Option<&str>) -> Result<()> {
        self.subscribe_up_to(filter, queue, 0).await
    }

    /// Subscribes, and unsubscribes automatically after `limit` messages. 0 means no limit.
    #[crate::boxed]
    pub async fn subscribe_up_to(&mut self, filter: &str, queue: Option<&str>, limit: u64) -> Result<()> {
        self.authorize_filter(filter, queue)?;
        let id = subscription_id(LIVE_PREFIX, filter);
        let filter = filter.to_owned();
        let queue = queue.map(str::to_owned);
        self.on_worker(move |worker, conn| {
            worker.subscribe(conn, filter.as_bytes(), queue.as_deref().map(str::as_bytes), &id)?;
            conn.subscription(&id)
                .iter()
                .for_each(|subscription| subscription.set_max_deliveries(limit));
            Ok(())
        })
        .await
    }

    pub async fn unsubscribe_all(&self) -> Result<()> {
        self.on_worker(|worker, conn| {
            worker.unsubscribe_all(conn);
            Ok(())
        })
        .await
    }

    pub fn inbox(&self) -> &Inbox {
        &self.shared.inbox
    }

    /// Waits for the next message. Cancel safe.
    pub async fn next(&mut self) -> Result<Arc<Message>> {
        loop {
            match self.inbox().pop() {
                Some(message) => return Ok(Arc::new(message)),
                None => self.receive().await?,
            }
        }
    }

    /// Waits for a delivery, or applies a reload of the users. Cancel safe.
    pub async fn receive(&mut self) -> Result<()> {
        tokio::select! {
            biased;
            () = self.clients.access.changed_for(&self.principal, self.generation) => {}
            () = self.shared.arrived.notified() => return Ok(()),
        }
        self.generation = self.clients.access.generation();
        self.principal = self.clients.access.renew(&self.principal)?;
        let principal = self.principal.clone();
        self.handle.call(move |worker, conn| {
            let is_affected = principal.is_restricted() || conn.restricted_principal().is_some();
            worker.set_principal(conn, &principal);
            if is_affected {
                worker.invalidate_routes();
            }
        });
        std::mem::take(&mut self.filters)
            .iter()
            .try_for_each(|(filter, queue)| self.authorize_filter(filter, queue.as_deref()))
    }

    /// Sends a request and waits for the response. Fails with [`Kind::NotFound`] if there is no responder.
    #[crate::boxed]
    pub async fn request(&self, message: &Publish<'_>, timeout: Duration) -> Result<Arc<Message>> {
        // The broker's own APIs can return stored messages, so require permission to receive on the inbox.
        if message.subject.starts_with('$') && !self.principal.may_receive(self.new_inbox().as_bytes()) {
            return Err(Kind::Forbidden.with_message("permission denied to subscribe to \"_INBOX.>\""));
        }
        let response = self.begin_request(message, None).await?.wait(timeout).await?;
        match status(&response) {
            Some(NO_RESPONDERS) => {
                Err(Kind::NotFound.with_message(format!("no responders on {:?}", message.subject)))
            }
            _ => Ok(Arc::new(response)),
        }
    }

    /// Calls `$JS.API.<operation>`. A null body is sent as an empty one.
    #[crate::boxed]
    pub async fn api(&self, operation: &str, body: &Value) -> Result<Value> {
        self.api_if(operation, body, None).await
    }

    /// Like [`api`](Self::api), for a change that can expect a version of its stream or consumer.
    pub async fn api_if(&self, operation: &str, body: &Value, expected: Option<u64>) -> Result<Value> {
        let header =
            expected.map(|version| (mainstem_streams::version::HEADER.to_owned(), version.to_string()));
        let payload = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let request = Publish {
            subject: &format!("$JS.API.{operation}"),
            headers: header.as_slice(),
            payload: payload.as_bytes(),
            ..Publish::default()
        };
        parse_response(
            &self
                .begin_request(&request, None)
                .await?
                .wait(API_TIMEOUT)
                .await?,
        )
    }

    /// `captured` is the mapped subject of a JetStream publish.
    async fn begin_request(
        &self,
        message: &Publish<'_>,
        captured: Option<Vec<u8>>,
    ) -> Result<PendingResponse> {
        let expects_pub_ack = captured.is_some();
        let inbox = self.new_inbox();
        let (response, receiver) = oneshot::channel();
        self.shared.requests.lock().insert(
            inbox.clone().into_bytes(),
            Request {
                response,
                expects_pub_ack,
            },
        );
        let response = PendingResponse {
            handle: self.handle.clone(),
            shared: Arc::clone(&self.shared),
            inbox,
            receiver,
        };
        // All JetStream publishes share one wildcard inbox subscription, unless the principal's deny rules could filter its
        // deliveries.
        let filter = if expects_pub_ack && !self.principal.is_restricted() {
            format!("{}.*", self.inbox_prefix)
        } else {
            response.inbox.clone()
        };
        self.subscribe_inbox(RESPONSE_PREFIX, filter).await?;
        let request = Publish {
            reply: &response.inbox,
            ..*message
        };
        self.send_to(&request, captured).await?;
        Ok(response)
    }

    fn new_inbox(&self) -> String {
        format!("{}.{}", self.inbox_prefix, self.last_inbox.fetch_add(1, Relaxed))
    }

    async fn subscribe_inbox(&self, kind: u8, inbox: String) -> Result<()> {
        self.on_worker(move |worker, conn| {
            Ok(worker.subscribe_internal(conn, inbox.as_bytes(), None, &subscription_id(kind, &inbox))?)
        })
        .await
    }

    /// Checks permission to subscribe to a filter, and records it for rechecking after each reload.
    fn authorize_filter(&mut self, filter: &str, queue: Option<&str>) -> Result<()> {
        queue.into_iter().chain([filter]).try_for_each(check_filter)?;
        if !self
            .principal
            .may_subscribe(filter.as_bytes(), queue.map(str::as_bytes))
        {
            return Err(Kind::Forbidden.with_message(format!("permission denied to subscribe to {filter:?}")));
        }
        self.filters.push((filter.to_owned(), queue.map(str::to_owned)));
        Ok(())
    }

    async fn on_worker<T: Send + 'static>(
        &self,
        call: impl FnOnce(&Worker, &Rc<Conn>) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let (sender, result) = oneshot::channel();
        self.handle.call(move |worker, conn| {
            let result = call(worker, conn);
            // The caller's next message may go through another worker, and must not overtake this one.
            worker.finish_batch();
            let _ = sender.send(result);
        });
        result.await?
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.handle.call(Worker::detach);
    }
}

fn subscription_id(kind: u8, filter: &str) -> Vec<u8> {
    [&[kind], filter.as_bytes()].concat()
}

fn check_filter(filter: &str) -> Result<()> {
    check_length("the subject", filter.len(), MAX_SUBJECT_BYTES)?;
    if subject::is_valid_filter(filter.as_bytes()) && !filter.contains('\0') {
        Ok(())
    } else {
        Err(Kind::Invalid.with_message(format!("invalid subject or queue group {filter:?}")))
    }
}

fn parse_response(response: &Message) -> Result<Value> {
    if status(response).is_some() {
        return Err(Kind::Unavailable.with_message("JetStream is disabled or temporarily unavailable"));
    }
    let body: Value = mainstem_text::json::from_slice(&response.payload).map_err(Error::malformed)?;
    let Some(error) = body.get("error") else {
        return Ok(body);
    };
    let kind = match (
        error["code"].as_u64(),
        error["err_code"].as_u64().unwrap_or_default(),
    ) {
        (_, 10054 | 10097) => Kind::TooLarge,
        (_, 10002 | 10023 | 10026..=10028 | 10047 | 10077 | 10167) => Kind::Limit,
        (_, 10013 | 10058 | 10060 | 10065 | 10070 | 10071 | 10148) => Kind::Conflict,
        (Some(412), 10003) => Kind::Modified,
        (Some(403), _) => Kind::Forbidden,
        (Some(404), _) => Kind::NotFound,
        (Some(503), _) => Kind::Unavailable,
        _ => Kind::Invalid,
    };
    Err(kind.with_message(error["description"].as_str().unwrap_or("JetStream error")))
}
