//! NATS's auth callout: delegates logins of any protocol to an external service, which may be connected to any node.

mod answer;
mod cache;
mod inbox;
mod request;

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use mainstem_auth::{Access, CalloutClient, Credentials, Delegation, Login, unix_now};
use mainstem_core::auth::{AuthError, Principal};
use mainstem_core::limits::Limit;
use mainstem_core::subject::AUTH_CALLOUT;
use mainstem_core::{Injection, Node};
use nats_jwt::{Claims, KeyPair, User};
use nkeys::XKey;
use parking_lot::Mutex;
use send_sync::SendSync;
use serde_json::json;
use tokio::time::{sleep, timeout_at};

use self::answer::{Answer, Expected};
use self::cache::Cache;
use self::inbox::{Inbox, Reply};
use self::request::{Request, without_empty};

const REQUEST_AUDIENCE: &str = "nats-authorization-request";
/// How often a waiting login checks whether the callout service has subscribed, for example after a restart.
const SERVICE_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum characters of an unauthenticated user name in the log.
const MAX_LOGGED_NAME_CHARS: usize = 256;

/// The details of this node that callout requests include.
pub struct CalloutServer {
    pub name: String,
    pub host: String,
    pub version: String,
    pub cluster: String,
    pub tags: Vec<String>,
    /// The timeout for callout services that an account JWT configures.
    pub auth_timeout: Duration,
}

/// Callouts by outcome, since the process started.
#[derive(Default)]
pub struct CalloutCounts {
    pub admitted: AtomicU64,
    pub refused: AtomicU64,
    pub timed_out: AtomicU64,
    /// The number of callout answers that were ignored as late, malformed or not from the callout service.
    pub ignored_answers: AtomicU64,
}

/// The node's client of all callout services.
#[derive(SendSync)]
pub struct Callout {
    node: Arc<Node>,
    access: Arc<Access>,
    /// The key pair that signs callout requests. Its public key is the server ID.
    key: Arc<KeyPair>,
    curve_key: XKey,
    server: Box<dyn Fn() -> CalloutServer + Send + Sync>,
    /// The reply inbox of each callout account, by account name.
    inboxes: Mutex<HashMap<String, Arc<Inbox>>>,
    cache: Cache,
    pub counts: Arc<CalloutCounts>,
}

/// A login that a callout service must decide.
struct Call {
    label: String,
    delegation: Delegation,
    request: Request,
    connection_type: String,
    address: Option<IpAddr>,
}

/// The reason for a refusal. It is logged, so it must not contain credentials.
enum Failure {
    Refused(String),
    TimedOut(String),
}

/// Why a callout request cannot be signed or encrypted.
#[derive(Debug, thiserror::Error)]
enum EncodeError {
    #[error(transparent)]
    Sign(#[from] nats_jwt::Error),
    #[error(transparent)]
    Encrypt(#[from] nkeys::error::Error),
}

impl Callout {
    pub fn new(
        node: &Arc<Node>,
        access: &Arc<Access>,
        key: &Arc<KeyPair>,
        server: impl Fn() -> CalloutServer + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self {
            node: Arc::clone(node),
            access: Arc::clone(access),
            key: Arc::clone(key),
            curve_key: XKey::new(),
            server: Box::new(server),
            inboxes: Mutex::default(),
            cache: Cache::default(),
            counts: Arc::default(),
        })
    }

    /// The number of logins that are waiting for an answer.
    pub fn pending(&self) -> usize {
        self.inboxes.lock().values().map(|inbox| inbox.pending()).sum()
    }

    fn new_reply(&self, account: &str) -> Option<Reply> {
        let open = || Inbox::open(self.node.accounts.get_or_create(account), &self.counts);
        let mut inboxes = self.inboxes.lock();
        inboxes.entry(account.to_owned()).or_insert_with(open).new_reply()
    }

    async fn decide(&self, call: Call) -> Result<Principal, AuthError> {
        let label = &call.label;
        let delegation = &call.delegation;
        let account = match delegation {
            Delegation::Configured { config, .. } => &config.account,
            Delegation::Account { account, .. } => &account.subject,
        };
        let Some(reply) = self.new_reply(account) else {
            Limit::PendingCallouts.report_in(account, format_args!("{label} - refused a login"));
            return Err(AuthError::Busy);
        };
        let name = call.request.presented_name(delegation).to_owned();
        let (count, reason) = match self.exchange(delegation, call.request, reply).await {
            Ok(user) => {
                let known = [&user.name, &name].into_iter().find(|name| !name.is_empty());
                let name = known.unwrap_or(&user.subject);
                let login =
                    (self.access).admit_callout_user(label, &user, name, &call.connection_type, call.address);
                let outcome = login.wait().await;
                let count = if outcome.is_ok() {
                    &self.counts.admitted
                } else {
                    &self.counts.refused
                };
                count.fetch_add(1, Ordering::Relaxed);
                return outcome;
            }
            Err(Failure::Refused(reason)) => (&self.counts.refused, reason),
            Err(Failure::TimedOut(reason)) => (&self.counts.timed_out, reason),
        };
        count.fetch_add(1, Ordering::Relaxed);
        let name: String = name.chars().take(MAX_LOGGED_NAME_CHARS).collect();
        tracing::error!(
            "{label} - authentication error - auth callout for {name:?}: {}",
            reason.escape_debug()
        );
        Err(AuthError::Credentials)
    }

    async fn exchange(
        &self,
        delegation: &Delegation,
        mut request: Request,
        mut reply: Reply,
    ) -> Result<Box<Claims<User>>, Failure> {
        let server = (self.server)();
        let (subject, xkey, timeout) = match delegation {
            Delegation::Configured { config, .. } => (&config.issuer, config.xkey.as_deref(), config.timeout),
            Delegation::Account { account, .. } => {
                let xkey = Some(&*account.nats.authorization.xkey).filter(|key| !key.is_empty());
                (&account.subject, xkey, server.auth_timeout)
            }
        };
        let service_key = xkey.map(XKey::from_public_key).transpose();
        let service_key = service_key.map_err(|_| Failure::Refused("invalid xkey".to_owned()))?;
        let deadline = tokio::time::Instant::now() + timeout;
        let expires = unix_now().saturating_add(timeout.as_secs_f64().ceil() as i64);
        // Wait for the callout service to subscribe, because a request sent earlier would be lost.
        let subscribed = async {
            while !reply.inbox.account.has_interest(AUTH_CALLOUT.as_bytes()) {
                sleep(SERVICE_POLL_INTERVAL).await;
            }
        };
        if timeout_at(deadline, subscribed).await.is_err() {
            return Err(Failure::TimedOut(format!(
                "no service subscribes to {AUTH_CALLOUT}"
            )));
        }
        // Send the request with a one-time user key, which ties the answer to this login.
        let server_id = self.key.public_key();
        let user_nkey = KeyPair::new_user().public_key();
        request.user_nkey.clone_from(&user_nkey);
        request.server_id = without_empty(json!({
            "name": server.name,
            "host": server.host,
            "id": server_id,
            "version": server.version,
            "cluster": server.cluster,
            "tags": server.tags,
            "xkey": xkey.map(|_| self.curve_key.public_key()),
        }));
        let claims = Claims {
            audience: REQUEST_AUDIENCE.to_owned(),
            expires,
            ..Claims::new(subject, unix_now(), request)
        };
        self.send(claims, service_key.as_ref(), &reply)
            .map_err(|error| Failure::Refused(format!("cannot encode the request: {error}")))?;
        // Wait for the first authentic answer. Other messages on the reply subject are counted and ignored.
        let expected = Expected {
            delegation,
            server_id: &server_id,
            user_nkey: &user_nkey,
            own_curve_key: &self.curve_key,
            service_curve_key: service_key.as_ref(),
        };
        let mut ignored = String::new();
        while let Ok(Some(payload)) = timeout_at(deadline, reply.answers.recv()).await {
            match expected.read(&payload) {
                Answer::Admit(user) => return Ok(user),
                Answer::Refuse(reason) => return Err(Failure::Refused(reason.to_string())),
                Answer::Ignore(reason) => ignored = format!("; ignored an answer: {reason}"),
            }
            self.counts.ignored_answers.fetch_add(1, Ordering::Relaxed);
            // `timeout_at` does not fire while answers keep arriving, so check the deadline here too.
            if tokio::time::Instant::now() >= deadline {
                break;
            }
        }
        Err(Failure::TimedOut(format!(
            "no answer within {timeout:?}{ignored}"
        )))
    }

    fn send(
        &self,
        claims: Claims<Request>,
        service_key: Option<&XKey>,
        reply: &Reply,
    ) -> Result<(), EncodeError> {
        let jwt = claims.encode(&self.key)?;
        let (headers, payload) = match service_key {
            Some(service) => (
                format!(
                    "NATS/1.0\r\nNats-Server-Xkey: {}\r\n\r\n",
                    self.curve_key.public_key()
                ),
                self.curve_key.seal(jwt.as_bytes(), service)?,
            ),
            None => (String::new(), jwt.into_bytes()),
        };
        let subject = AUTH_CALLOUT.as_bytes();
        let mut injection = Injection::new(&reply.inbox.account);
        injection.push(
            subject,
            subject,
            reply.subject.as_bytes(),
            headers.as_bytes(),
            &payload,
        );
        self.node.inject(injection);
        Ok(())
    }
}

impl CalloutClient for Callout {
    fn ask(self: Arc<Self>, label: &str, delegation: Delegation, presented: &Credentials<'_>) -> Login {
        let call = Call {
            label: label.to_owned(),
            request: Request::describe(&delegation, presented),
            delegation,
            connection_type: presented.connection_type.to_owned(),
            address: presented.address,
        };
        if !presented.client.repeats_login {
            return Login::PendingLogin(Box::pin(async move { self.decide(call).await }));
        }
        let client = call.request.client_text();
        let outcome = self
            .cache
            .outcome(&client, self.access.generation(), Instant::now());
        Login::PendingLogin(Box::pin(async move {
            outcome.get_or_init(|| self.decide(call)).await.clone()
        }))
    }
}
