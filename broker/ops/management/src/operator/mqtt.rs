//! Serves operator requests below `$JS.API.MQTT.`. A request reaches all nodes, and each responds.

use std::sync::Arc;
use std::time::Duration;

use front_common::admin_endpoint::{self, AdminEndpoint, AdminRequest};
use mainstem_core::account::Account;
use mainstem_core::auth::{Principal, Role, WildcardScope};
use mainstem_core::reserved;
use mainstem_mqtt_store::admin::client_info::State;
use mainstem_mqtt_store::admin::clients::{self, ClientQuery};
use mainstem_mqtt_store::admin::{TraceRequest, retained};
use serde::Deserialize;
use serde_json::{Value, json};

use super::coverage::Coverage;
use super::{actor, ambiguous_account, invalid, own_account, parse_body};
use crate::calls::NodeCall;
use crate::connections::may_disconnect;
use crate::sessions::EndSession;
use crate::{Result, Service};

const LIST_CLIENTS: &str = "CLIENT.LIST";
const KICK: &str = "CLIENT.KICK";
const TRACE: &str = "CLIENT.TRACE";
const LIST_RETAINED: &str = "RETAINED.LIST";
const DELETE_RETAINED: &str = "RETAINED.DELETE";

/// Request body for all verbs.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct MqttParams {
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

impl MqttParams {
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

pub(super) struct MqttHandler {
    pub(super) service: Arc<Service>,
}

impl admin_endpoint::AdminHandler for MqttHandler {
    const PREFIX: &'static str = "$JS.API.MQTT.";
    const VERBS: &'static [&'static str] = &[LIST_CLIENTS, KICK, TRACE, LIST_RETAINED, DELETE_RETAINED];
    const IS_BROADCAST: bool = true;
    const TIMEOUT: Duration = Duration::from_secs(10);

    fn permits(principal: &Principal, verb: &str, body: &[u8]) -> bool {
        // A malformed request yields no filters, so it is allowed and then gets its parse error.
        let filters = || {
            parse_body::<MqttParams>(body)
                .and_then(|params| params.filters())
                .into_iter()
                .flatten()
        };
        match verb {
            LIST_CLIENTS => true,
            KICK => may_disconnect(principal).is_ok(),
            TRACE => principal.may_receive_all(b">", WildcardScope::All),
            LIST_RETAINED => {
                filters().all(|filter| principal.may_receive_all(filter.as_bytes(), WildcardScope::All))
            }
            DELETE_RETAINED => {
                filters().all(|filter| principal.may_publish_all(filter.as_bytes(), WildcardScope::All))
            }
            _ => false,
        }
    }

    async fn handle(
        &self,
        endpoint: &AdminEndpoint<Self>,
        request: &AdminRequest,
    ) -> Option<Result<Value, String>> {
        self.respond(endpoint, request)
            .await
            .map_err(|error| error.message)
            .transpose()
    }
}

impl MqttHandler {
    /// Handles a request. `None` means that this node sends no response.
    async fn respond(&self, endpoint: &AdminEndpoint<Self>, request: &AdminRequest) -> Result<Option<Value>> {
        let service = &self.service;
        let params: MqttParams = parse_body(&request.body)?;
        if params
            .process
            .as_ref()
            .is_some_and(|only| *only != endpoint.process)
        {
            return Ok(None);
        }
        let account = endpoint
            .scope(request.account, params.account.as_deref())
            .map_err(invalid)?;
        let stream = match request.verb {
            LIST_CLIENTS => Some(reserved::MQTT_SESSIONS),
            KICK if params.forget => Some(reserved::MQTT_SESSIONS),
            LIST_RETAINED | DELETE_RETAINED => Some(reserved::MQTT_RETAINED),
            _ => None,
        };
        if stream == Some(reserved::MQTT_RETAINED)
            && let (Some(account), Some(store)) = (&account, service.mqtt.store())
            && !store.streams.is_enabled(&account.name)
        {
            return Err(mainstem_streams::Error::AccountDisabled.into());
        }
        let coverage = stream.map(|stream| Coverage::new(service, account.as_deref(), stream));
        let mut data = match request.verb {
            LIST_CLIENTS => {
                let wanted = ClientQuery {
                    client_id: params.client_id,
                    account,
                    state: params.state,
                    subscriptions: params.subscriptions,
                    limit: params.limit,
                    after: clients::parse_cursor(params.after.as_deref()).map_err(invalid)?,
                    leader_only: true,
                };
                json!(clients::list_page(&*service.mqtt, wanted).await?)
            }
            TRACE => {
                let trace_request = TraceRequest {
                    client_id: params.client_id()?.into(),
                    account: account.map(|account| account.id),
                    with_payload: params.payload,
                    reloads: service.access.reloads(),
                    destination: (own_account(service, request)?, request.reply.clone()),
                };
                let is_new = service
                    .mqtt
                    .trace(&service.node_name, trace_request)
                    .await
                    .map_err(invalid)?;
                return Ok(is_new.then(|| json!({})));
            }
            LIST_RETAINED => {
                let filters = params.filters()?;
                let from = params
                    .after
                    .as_deref()
                    .map_or(Some(Default::default()), retained::parse_cursor);
                let from = from.ok_or_else(|| invalid("after is not a valid pagination cursor"))?;
                match service.mqtt.store() {
                    Some(store) => {
                        json!(retained::list(&store, account, filters, from, params.payload).await?)
                    }
                    None => json!({}),
                }
            }
            KICK => {
                let account = account.ok_or_else(ambiguous_account)?;
                let name = params.client_id()?;
                let action = if params.forget {
                    "mqtt_session.delete"
                } else {
                    "connection.close"
                };
                self.run_audited(
                    request,
                    &account,
                    (action, name),
                    self.kick(&account, name, params.forget),
                )
                .await?
            }
            _ => {
                let account = account.ok_or_else(ambiguous_account)?;
                // Deleting everything requires an explicit `#`.
                let filter = params
                    .filter
                    .as_deref()
                    .ok_or_else(|| invalid("filter is missing"))?;
                let work = async {
                    let deleted = match (params.filters()?, service.mqtt.store()) {
                        (filters, Some(store)) => retained::remove(&store, Some(&account), &filters).await?,
                        (_, None) => 0,
                    };
                    Ok(json!({ "deleted": deleted }))
                };
                self.run_audited(request, &account, ("retained.delete", filter), work)
                    .await?
            }
        };
        if let Some(coverage) = coverage {
            data["coverage"] = json!(coverage);
        }
        Ok(Some(data))
    }

    /// Runs this node's part of a change. Only the requester's node knows the user, so only it writes the audit entry.
    async fn run_audited(
        &self,
        request: &AdminRequest,
        account: &Arc<Account>,
        (action, target): (&str, &str),
        work: impl Future<Output = Result<Value>>,
    ) -> Result<Value> {
        if request.is_from_client {
            actor(&self.service, request, Arc::clone(account))?
                .change(Role::Operator, action, target, work)
                .await
        } else {
            work.await
        }
    }

    async fn kick(&self, account: &Account, client_id: &str, forget: bool) -> Result<Value> {
        let kicked = self.service.mqtt.disconnect(account.id, client_id, forget).await;
        let end = EndSession {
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
