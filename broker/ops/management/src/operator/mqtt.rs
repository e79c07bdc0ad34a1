//! Serves operator requests below `$JS.API.MQTT.`. A request reaches all nodes, and each responds.

use std::sync::Arc;
use std::time::Duration;

use front_common::desk::{self, Asked, Desk};
use mainstem_core::account::Account;
use mainstem_core::auth::{Principal, Reach, Role};
use mainstem_mqtt_store::admin::clients::{self, Wanted};
use mainstem_mqtt_store::admin::shown::State;
use mainstem_mqtt_store::admin::{Order, retained};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{actor, ambiguous, invalid, own_account, read};
use crate::calls::NodeCall;
use crate::connections::may_disconnect;
use crate::sessions::End;
use crate::{Result, Service};

const CLIENTS: &str = "CLIENT.LIST";
const KICK: &str = "CLIENT.KICK";
const TRACE: &str = "CLIENT.TRACE";
const RETAINED: &str = "RETAINED.LIST";
const REMOVE: &str = "RETAINED.DELETE";

/// Request body for all verbs.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Question {
    /// Restricts the request to one node, by the process ID from its earlier response.
    process: Option<String>,
    account: Option<String>,
    client_id: Option<Box<str>>,
    state: Option<State>,
    subscriptions: bool,
    /// Pagination cursor: `next` from the previous page.
    after: Option<String>,
    limit: usize,
    /// Also delete the client's session.
    forget: bool,
    filter: Option<String>,
    payload: bool,
}

impl Question {
    fn client_id(&self) -> Result<&str> {
        self.client_id
            .as_deref()
            .ok_or_else(|| invalid("client_id is missing"))
    }

    fn filters(&self) -> Result<Vec<String>> {
        let filter = self.filter.as_deref().unwrap_or("#");
        retained::subjects(filter).ok_or_else(|| invalid(format!("{filter:?} is not a valid topic filter")))
    }
}

pub(super) struct Clerk {
    pub(super) service: Arc<Service>,
}

impl desk::Clerk for Clerk {
    const PREFIX: &'static str = "$JS.API.MQTT.";
    const VERBS: &'static [&'static str] = &[CLIENTS, KICK, TRACE, RETAINED, REMOVE];
    const ASKS_ALL: bool = true;
    const PATIENCE: Duration = Duration::from_secs(10);

    fn permits(principal: &Principal, verb: &str, body: &[u8]) -> bool {
        // A malformed request yields no filters, so it is allowed and then gets its parse error.
        let filters = || {
            read::<Question>(body)
                .and_then(|question| question.filters())
                .into_iter()
                .flatten()
        };
        match verb {
            CLIENTS => true,
            KICK => may_disconnect(principal).is_ok(),
            TRACE => principal.may_receive_all(b">", Reach::All),
            RETAINED => filters().all(|filter| principal.may_receive_all(filter.as_bytes(), Reach::All)),
            REMOVE => filters().all(|filter| principal.may_publish_all(filter.as_bytes(), Reach::All)),
            _ => false,
        }
    }

    async fn answer(&self, desk: &Desk<Self>, asked: &Asked) -> Option<Result<Value, String>> {
        self.respond(desk, asked)
            .await
            .map_err(|error| error.message)
            .transpose()
    }
}

impl Clerk {
    /// Handles a request. `None` means that this node sends no response.
    async fn respond(&self, desk: &Desk<Self>, asked: &Asked) -> Result<Option<Value>> {
        let (service, question): (_, Question) = (&self.service, read(&asked.body)?);
        if question
            .process
            .as_ref()
            .is_some_and(|only| *only != desk.process)
        {
            return Ok(None);
        }
        let account = desk
            .scope(asked.account, question.account.as_deref())
            .map_err(invalid)?;
        let data = match asked.verb {
            CLIENTS => {
                let wanted = Wanted {
                    client_id: question.client_id,
                    account,
                    state: question.state,
                    subscriptions: question.subscriptions,
                    limit: question.limit,
                    after: clients::cursor(question.after.as_deref()).map_err(invalid)?,
                    leads: true,
                };
                json!(clients::page(&*service.mqtt, wanted).await?)
            }
            TRACE => {
                let order = Order {
                    client_id: question.client_id()?.into(),
                    account: account.map(|account| account.id),
                    with_payload: question.payload,
                    reloads: service.access.reloads(),
                    to: (own_account(service, asked)?, asked.reply.clone()),
                };
                let is_new = service
                    .mqtt
                    .trace(&service.node_name, order)
                    .await
                    .map_err(invalid)?;
                return Ok(is_new.then(|| json!({})));
            }
            RETAINED => {
                let filters = question.filters()?;
                let from = question
                    .after
                    .as_deref()
                    .map_or(Some(Default::default()), retained::mark);
                let from = from.ok_or_else(|| invalid("after is not a valid pagination cursor"))?;
                match service.mqtt.store() {
                    Some(store) => {
                        json!(retained::list(&store, account, filters, from, question.payload).await?)
                    }
                    None => json!({}),
                }
            }
            KICK => {
                let (account, name) = (account.ok_or_else(ambiguous)?, question.client_id()?);
                let action = if question.forget {
                    "mqtt_session.delete"
                } else {
                    "connection.close"
                };
                self.change(
                    asked,
                    &account,
                    (action, name),
                    self.kick(&account, name, question.forget),
                )
                .await?
            }
            _ => {
                let account = account.ok_or_else(ambiguous)?;
                // Deleting everything requires an explicit `#`.
                let filter = question
                    .filter
                    .as_deref()
                    .ok_or_else(|| invalid("filter is missing"))?;
                let work = async {
                    let deleted = match (question.filters()?, service.mqtt.store()) {
                        (filters, Some(store)) => retained::remove(&store, Some(&account), &filters).await?,
                        (_, None) => 0,
                    };
                    Ok(json!({ "deleted": deleted }))
                };
                self.change(asked, &account, ("retained.delete", filter), work)
                    .await?
            }
        };
        Ok(Some(data))
    }

    /// Runs this node's part of a change. Only the requester's node knows the user, so only it writes the audit entry.
    async fn change(
        &self,
        asked: &Asked,
        account: &Arc<Account>,
        (action, target): (&str, &str),
        work: impl Future<Output = Result<Value>>,
    ) -> Result<Value> {
        match asked.is_from_client {
            true => {
                actor(&self.service, asked, Arc::clone(account))?
                    .change(Role::Operator, action, target, work)
                    .await
            }
            false => work.await,
        }
    }

    async fn kick(&self, account: &Account, client_id: &str, forget: bool) -> Result<Value> {
        let kicked = self.service.mqtt.cut(account.id, client_id, forget).await;
        let end = End {
            account: account.name.clone(),
            name: client_id.to_owned(),
            is_stored: true,
        };
        let forgotten = forget && end.run(&self.service).await?;
        if kicked > 0 || forgotten {
            tracing::info!(client_id, "MQTT client disconnected by an operator");
        }
        Ok(json!({ "kicked": kicked, "forgotten": u64::from(forgotten) }))
    }
}
