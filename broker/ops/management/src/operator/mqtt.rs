//! Serves operator requests below `$JS.API.MQTT.`. A request reaches all nodes, and each responds.

use std::sync::Arc;
use std::time::Duration;

use front_common::admin_endpoint::{self, AdminEndpoint, AdminRequest};
use mainstem_core::account::Account;
use mainstem_core::auth::{Principal, Role, WildcardScope};
use mainstem_core::reserved;
use mainstem_mqtt_store::admin::clients::{self, ClientQuery};
use mainstem_mqtt_store::admin::{TraceRequest, retained};
use serde_json::Value;

use super::coverage::coverage;
use super::{actor, ambiguous_account, invalid, own_account, parse_body, parse_request};
use crate::calls::NodeCall;
use crate::connections::may_disconnect;
use crate::model::verbs::mqtt::{
    DeleteRetained, Deleted, Kick, Kicked, ListClients, ListRetained, NAMES, PREFIX, Params, Request, Trace,
};
use crate::model::verbs::{Done, Part, Verb as _};
use crate::sessions::EndSession;
use crate::{Result, Service};

fn client_id(params: &Params) -> Result<&str> {
    params
        .client_id
        .as_deref()
        .ok_or_else(|| invalid("client_id is missing"))
}

fn filters(params: &Params) -> Result<Vec<String>> {
    let filter = params.filter.as_deref().unwrap_or("#");
    retained::subjects(filter).ok_or_else(|| invalid(format!("{filter:?} is not a valid topic filter")))
}

pub(super) struct MqttHandler {
    pub(super) service: Arc<Service>,
}

impl admin_endpoint::AdminHandler for MqttHandler {
    const PREFIX: &'static str = PREFIX;
    const VERBS: &'static [&'static str] = NAMES;
    const IS_BROADCAST: bool = true;
    const TIMEOUT: Duration = Duration::from_secs(10);

    fn permits(principal: &Principal, verb: &str, body: &[u8]) -> bool {
        // A malformed request yields no filters, so it is allowed and then gets its parse error.
        let filters = || {
            parse_body(body)
                .and_then(|params| filters(&params))
                .into_iter()
                .flatten()
        };
        match verb {
            ListClients::NAME => true,
            Kick::NAME => may_disconnect(principal).is_ok(),
            Trace::NAME => principal.may_receive_all(b">", WildcardScope::All),
            ListRetained::NAME => {
                filters().all(|filter| principal.may_receive_all(filter.as_bytes(), WildcardScope::All))
            }
            DeleteRetained::NAME => {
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
    async fn respond(&self, endpoint: &AdminEndpoint<Self>, message: &AdminRequest) -> Result<Option<Value>> {
        let service = &self.service;
        let params: Params = parse_body(&message.body)?;
        if params
            .process
            .as_ref()
            .is_some_and(|only| *only != endpoint.process)
        {
            return Ok(None);
        }
        let account = endpoint
            .scope(message.account, params.account.as_deref())
            .map_err(invalid)?;
        let request = parse_request(Request::parse, message.verb, &message.body)?;
        let stream = match request {
            Request::ListClients(_) => Some(reserved::MQTT_SESSIONS),
            Request::Kick(_) => params.forget.then_some(reserved::MQTT_SESSIONS),
            Request::ListRetained(_) | Request::DeleteRetained(_) => Some(reserved::MQTT_RETAINED),
            Request::Trace(_) => None,
        };
        if stream == Some(reserved::MQTT_RETAINED)
            && let (Some(account), Some(store)) = (&account, service.mqtt.store())
            && !store.streams.is_enabled(&account.name)
        {
            return Err(mainstem_streams::Error::AccountDisabled.into());
        }
        let coverage = stream.map(|stream| coverage(service, account.as_deref(), stream));
        Ok(Some(match request {
            Request::ListClients(verb) => {
                let wanted = ClientQuery {
                    client_id: params.client_id.map(Box::from),
                    account,
                    state: params.state,
                    subscriptions: params.subscriptions,
                    limit: params.limit,
                    after: clients::parse_cursor(params.after.as_deref()).map_err(invalid)?,
                    leader_only: true,
                };
                let data = clients::list_page(&*service.mqtt, wanted).await?;
                verb.reply(Part { data, coverage })
            }
            Request::Trace(verb) => {
                let trace_request = TraceRequest {
                    client_id: client_id(&params)?.into(),
                    account: account.map(|account| account.id),
                    with_payload: params.payload,
                    reloads: service.access.reloads(),
                    destination: (own_account(service, message)?, message.reply.clone()),
                };
                let is_new = service
                    .mqtt
                    .trace(&service.node_name, trace_request)
                    .await
                    .map_err(invalid)?;
                return Ok(is_new.then(|| verb.reply(Done {})));
            }
            Request::ListRetained(verb) => {
                let filters = filters(&params)?;
                let from = params
                    .after
                    .as_deref()
                    .map_or(Some(Default::default()), retained::parse_cursor);
                let from = from.ok_or_else(|| invalid("after is not a valid pagination cursor"))?;
                let data = match service.mqtt.store() {
                    Some(store) => retained::list(&store, account, filters, from, params.payload).await?,
                    None => retained::Page::default(),
                };
                verb.reply(Part { data, coverage })
            }
            Request::Kick(verb) => {
                let account = account.ok_or_else(ambiguous_account)?;
                let name = client_id(&params)?;
                let action = if params.forget {
                    "mqtt_session.delete"
                } else {
                    "connection.close"
                };
                let work = self.kick(&account, name, params.forget);
                let data = self.run_audited(message, &account, (action, name), work).await?;
                verb.reply(Part { data, coverage })
            }
            Request::DeleteRetained(verb) => {
                let account = account.ok_or_else(ambiguous_account)?;
                // Deleting everything requires an explicit `#`.
                let filter = params
                    .filter
                    .as_deref()
                    .ok_or_else(|| invalid("filter is missing"))?;
                let work = async {
                    let deleted = match (filters(&params)?, service.mqtt.store()) {
                        (filters, Some(store)) => retained::remove(&store, Some(&account), &filters).await?,
                        (_, None) => 0,
                    };
                    Ok(Deleted { deleted })
                };
                let data = self
                    .run_audited(message, &account, ("retained.delete", filter), work)
                    .await?;
                verb.reply(Part { data, coverage })
            }
        }))
    }

    /// Runs this node's part of a change. Only the requester's node knows the user, so only it writes the audit entry.
    async fn run_audited<T>(
        &self,
        request: &AdminRequest,
        account: &Arc<Account>,
        (action, target): (&str, &str),
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        if request.is_from_client {
            actor(&self.service, request, Arc::clone(account))?
                .change(Role::Operator, action, target, work)
                .await
        } else {
            work.await
        }
    }

    async fn kick(&self, account: &Account, client_id: &str, forget: bool) -> Result<Kicked> {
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
        Ok(Kicked {
            kicked,
            forgotten: forgotten.into(),
        })
    }
}
