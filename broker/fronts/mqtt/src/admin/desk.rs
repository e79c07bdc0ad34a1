//! Requests of operators over NATS, below `$JS.API.MQTT.`. A request reaches all nodes, and each answers.

use std::sync::{Arc, Weak};
use std::time::Duration;

use mainstem_core::account::Account;
use mainstem_core::auth::{Principal, Reach};
pub use mainstem_front::desk::Operator;
use mainstem_front::desk::{self, Asked};
use serde::{Deserialize, Serialize};

use super::clients::{self, Cursor, Wanted};
use super::shown::State;
use super::trace::{self, Order, Traces};
use super::{kick, retained};
use crate::front::Front;

pub(crate) type Desk = desk::Desk<Clerk>;

const CLIENTS: &str = "CLIENT.LIST";
const KICK: &str = "CLIENT.KICK";
const TRACE: &str = "CLIENT.TRACE";
const RETAINED: &str = "RETAINED.LIST";
const REMOVE: &str = "RETAINED.DELETE";

/// What a request may say.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Question {
    /// Only this node is asked, by the number that it gave in an answer.
    process: Option<String>,
    account: Option<String>,
    client_id: Option<Box<str>>,
    state: Option<State>,
    subscriptions: bool,
    /// Where the page begins, as the one before it said.
    after: Option<String>,
    limit: usize,
    /// Its session goes as well.
    forget: bool,
    filter: Option<String>,
    payload: bool,
}

/// Who answers.
pub(crate) struct Clerk {
    front: Weak<Front>,
    traces: Arc<Traces>,
}

/// Answers from now on, on the runtime on which this is called.
pub(crate) fn open(front: &Arc<Front>, operator: Operator) -> Arc<Desk> {
    let clerk = Clerk {
        front: Arc::downgrade(front),
        traces: Arc::default(),
    };
    Desk::open(&front.node, operator, rand::random(), clerk)
}

impl desk::Clerk for Clerk {
    const PREFIX: &'static str = "$JS.API.MQTT.";
    const VERBS: &'static [&'static str] = &[CLIENTS, KICK, TRACE, RETAINED, REMOVE];
    const ASKS_ALL: bool = true;
    const PATIENCE: Duration = Duration::from_secs(10);

    fn permits(principal: &Principal, verb: &str, body: &[u8]) -> bool {
        // A malformed request has no filters, and is answered with an error.
        let filters = || {
            let question = desk::read::<Question>(body).ok();
            let filters =
                question.and_then(|question| retained::subjects(question.filter.as_deref().unwrap_or("#")));
            filters.into_iter().flatten()
        };
        match verb {
            CLIENTS => true,
            // It publishes another client's will, and can discard its backlog.
            KICK => {
                principal.may_publish_all(b">", Reach::Topics)
                    && principal.may_receive_all(b">", Reach::Topics)
            }
            TRACE => principal.may_receive_all(b">", Reach::All),
            RETAINED => filters().all(|filter| principal.may_receive_all(filter.as_bytes(), Reach::All)),
            REMOVE => filters().all(|filter| principal.may_publish_all(filter.as_bytes(), Reach::All)),
            _ => false,
        }
    }

    async fn answer(&self, desk: &Desk, asked: &Asked) -> Option<Result<serde_json::Value, String>> {
        let front = self.front.upgrade()?;
        let question: Question = match desk::read(&asked.body) {
            Ok(question) => question,
            Err(problem) => return Some(Err(problem)),
        };
        if question
            .process
            .as_ref()
            .is_some_and(|only| *only != desk.process)
        {
            // Another node is asked.
            return None;
        }
        let answered = match desk.scope(asked.account, question.account.as_deref()) {
            Ok(account) => self.act(desk, &front, asked, question, account).await,
            Err(problem) => Err(problem),
        };
        answered.transpose()
    }
}

impl Clerk {
    /// `Ok(None)`: nothing is to be said.
    async fn act(
        &self,
        desk: &Desk,
        front: &Arc<Front>,
        asked: &Asked,
        question: Question,
        account: Option<Arc<Account>>,
    ) -> Result<Option<serde_json::Value>, String> {
        let client_id = || {
            question
                .client_id
                .clone()
                .ok_or("client_id is missing".to_owned())
        };
        let filters = || {
            let filter = question.filter.as_deref().unwrap_or("#");
            retained::subjects(filter).ok_or_else(|| format!("{filter:?} is not a valid topic filter"))
        };
        if account.is_none() && matches!(asked.verb, KICK | REMOVE) {
            return Err("account is ambiguous: specify one with --account".to_owned());
        }
        let store = front.store();
        let data = match asked.verb {
            CLIENTS => {
                let wanted = Wanted {
                    client_id: question.client_id.clone(),
                    account,
                    state: question.state,
                    subscriptions: question.subscriptions,
                    limit: question.limit,
                    after: cursor(question.after.as_deref())?,
                    leads: true,
                };
                let page = clients::page(front, wanted).await;
                json(page.map_err(|error| error.to_string())?)
            }
            KICK => {
                let client_id = client_id()?;
                let only = account.as_ref().map(|account| account.id);
                let kicked = kick::cut(&front.node, only, &client_id, question.forget).await;
                let mut forgotten = 0;
                if let (true, Some(store)) = (question.forget, &store) {
                    let all = front.node.accounts.all();
                    for of in all.iter() {
                        if only.is_some_and(|only| only != of.id) {
                            continue;
                        }
                        let gone = kick::forget(store, of, &client_id).await;
                        forgotten += u64::from(gone.map_err(|error| error.to_string())?);
                    }
                }
                if kicked > 0 || forgotten > 0 {
                    tracing::info!(client_id = &*client_id, "MQTT client disconnected by an operator");
                }
                serde_json::json!({ "kicked": kicked, "forgotten": forgotten })
            }
            TRACE => {
                let to = front
                    .node
                    .accounts
                    .get(asked.account)
                    .ok_or("account no longer exists")?;
                let order = Order {
                    client_id: client_id()?,
                    account: account.map(|account| account.id),
                    with_payload: question.payload,
                    reloads: front.access.reloads(),
                    to: (to, asked.reply.clone()),
                };
                let name = &desk.operator.node_name;
                match trace::begin(&self.traces, &front.node, name, order).await {
                    Ok(true) => serde_json::json!({}),
                    Ok(false) => return Ok(None),
                    Err(problem) => return Err(problem.to_owned()),
                }
            }
            RETAINED => {
                let (filters, after) = (filters()?, question.after.as_deref());
                let from = match after {
                    Some(after) => retained::mark(after).ok_or("after is not a valid pagination cursor")?,
                    None => Default::default(),
                };
                let Some(store) = &store else {
                    return Ok(Some(serde_json::json!({})));
                };
                let page = retained::list(store, account, filters, from, question.payload).await;
                json(page.map_err(|error| error.to_string())?)
            }
            // There is no other verb.
            _ => {
                // To remove all, one has to say so.
                question.filter.as_ref().ok_or("filter is missing")?;
                let filters = filters()?;
                let removed = match &store {
                    Some(store) => retained::remove(store, account.as_ref(), &filters).await,
                    None => Ok(0),
                };
                serde_json::json!({ "deleted": removed.map_err(|error| error.to_string())? })
            }
        };
        Ok(Some(data))
    }
}

fn json(value: impl Serialize) -> serde_json::Value {
    serde_json::to_value(value).unwrap_or_default()
}

/// Where a page of clients begins.
pub(super) fn cursor(after: Option<&str>) -> Result<Cursor, String> {
    match after {
        None => Ok(Cursor::default()),
        Some(after) => {
            Cursor::parse(after).ok_or_else(|| format!("{after:?} is not a valid pagination cursor"))
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn read(body: &[u8]) -> Result<Question, String> {
        desk::read(body)
    }

    #[test]
    fn what_is_unknown_is_refused() {
        assert!(read(b"").is_ok() && read(b"{}").is_ok());
        assert!(read(br#"{"client_id":"a","state":"away"}"#).is_ok());
        for body in [&br#"{"client":"a"}"#[..], br#"{"state":"x"}"#, b"[", b"\xff"] {
            assert!(read(body).is_err(), "{}", String::from_utf8_lossy(body));
        }
    }

    proptest! {
        #[test]
        fn any_bytes_are_read_without_a_panic(body: Vec<u8>) {
            let _ = read(&body);
        }
    }
}
