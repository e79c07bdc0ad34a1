//! Serves the admin API's groups, connections, schemas, flows and scrubs on `$JS.API.ADMIN.` subjects, under the same access
//! rules as over HTTP.
//!
//! The requester's node responds, and only to the requester's connection: other subscribers of the reply subject may have no role.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use front_common::admin_endpoint::{self, AdminEndpoint, AdminRequest};
use front_common::connection_registry::Client;
use front_http_common::Api;
use mainstem_auth::{Actor, AuditEntry, ChangeError as _, Denied};
use mainstem_core::Injection;
use mainstem_core::auth::Principal;
use serde_json::{Value, json};

use super::{invalid, own_account, parse_body};
use crate::model::paging::MAX_LIMIT;
use crate::model::verbs::Verb as _;
use crate::model::verbs::admin::{CONTINUED_HEADER, Envelope, NAMES, PREFIX, Request};
use crate::model::{ListQuery, Protocol};
use crate::{Kind, Result, Service};

/// The audit log's name for this API.
const VIA: &str = "nats";
const MIN_PART_BYTES: usize = 128;
const MAX_PART_BYTES: usize = 1 << 20;

pub(super) struct AdminApiHandler(pub(super) Arc<Service>);

/// The NATS connection that sent a request.
struct Requester {
    principal: Principal,
    peer: SocketAddr,
    is_websocket: bool,
}

impl admin_endpoint::AdminHandler for AdminApiHandler {
    const PREFIX: &'static str = PREFIX;
    const VERBS: &'static [&'static str] = NAMES;
    const IS_BROADCAST: bool = false;
    const TIMEOUT: Duration = Duration::from_secs(60);

    /// Permits every request, because [`Service`] authorizes each operation itself.
    fn permits(_: &Principal, _verb: &str, _body: &[u8]) -> bool {
        true
    }

    async fn handle(&self, _: &AdminEndpoint<Self>, message: &AdminRequest) -> Option<Result<Value, String>> {
        if message.is_from_client {
            let request = parse_body::<Envelope>(&message.body);
            let max_payload = request.as_ref().ok().and_then(|request| request.max_payload);
            let response = respond(&self.0, message, request).await;
            send(&self.0, message, response, max_payload);
        }
        None
    }
}

async fn respond(service: &Service, message: &AdminRequest, request: Result<Envelope>) -> Result<Value> {
    let requester = Requester::find(service, message).await?;
    let admitted = requester.admit(service);
    let response = async {
        let mut actor = admitted.clone()?;
        let Envelope { account, params, .. } = request?;
        if let Some(name) = account {
            actor = actor.in_requested_account(&service.node.accounts, &name)?;
        }
        service
            .store()
            .map_err(|_| Kind::Unavailable.with("connect directly to a node that has streams"))?;
        run(
            service,
            &actor,
            Request::parse(message.verb, &params).map_err(invalid)?,
        )
        .await
    }
    .await;
    // As over HTTP, write a failed change to the audit log even if it was rejected before its operation ran.
    let is_read = matches!(message.verb.split_once('.'), Some((_, "LIST" | "INFO" | "CHECK")));
    if let Err(error) = &response
        && !is_read
        && !admitted.as_ref().is_ok_and(Actor::is_audited)
    {
        service.access.audit.record(AuditEntry {
            user: requester.principal.name().to_owned(),
            address: Some(requester.peer.ip().to_canonical()),
            via: VIA,
            account: admitted
                .map(|actor| actor.account().name.clone())
                .unwrap_or_default(),
            action: message.verb.to_lowercase(),
            outcome: error.outcome(),
            error: Some(error.to_string()),
            ..AuditEntry::default()
        });
    }
    response
}

async fn run(service: &Service, actor: &Actor, request: Request) -> Result<Value> {
    Ok(match request {
        Request::ListGroups(verb) => verb.reply(
            service
                .groups(actor, bounded(&verb.list)?, verb.topic.as_deref())
                .await?,
        ),
        Request::GetGroup(verb) => verb.reply(service.group(actor, &verb.name).await?),
        Request::DeleteGroup(verb) => service
            .delete_group(actor, &verb.name)
            .await
            .map(|()| verb.reply(()))?,
        Request::Reset(verb) if verb.group.is_none() => return Err(invalid("group is missing")),
        Request::Reset(verb) => verb.reply(service.reset_offsets(actor, &verb).await?),
        Request::ListConnections(verb) => verb.reply(
            service
                .connections(actor, bounded(&verb.list)?, &verb.filter)
                .await?,
        ),
        Request::GetConnection(verb) => verb.reply(service.connection(actor, &verb.id).await?),
        Request::Disconnect(verb) => service
            .disconnect(actor, &verb.id)
            .await
            .map(|()| verb.reply(()))?,
        Request::ListSchemas(verb) => verb.reply(service.schemas(actor, bounded(&verb.0)?.clone()).await?),
        Request::SchemaQuery(verb) => verb.reply(service.schema_version(actor, &verb).await?),
        Request::CheckSchema(verb) => verb.reply(service.check_schema(actor, &verb.0).await?),
        Request::NewSchema(verb) => verb.reply(service.register_schema(actor, &verb).await?),
        Request::SchemaCompatibility(verb) => service
            .set_schema_compatibility(actor, &verb)
            .await
            .map(|()| verb.reply(()))?,
        Request::DeleteSchema(verb) => verb.reply(
            service
                .delete_schema(actor, &verb.subject, verb.version, verb.permanent)
                .await?,
        ),
        Request::FlowQuery(verb) => verb.reply(service.flow(actor, &verb).await?),
        Request::ListSharing(verb) => verb.reply(service.sharing(actor)),
        Request::GetScrub(verb) => verb.reply(service.scrub_status(actor, verb.stream.clone()).await?),
        Request::StartScrub(verb) => verb.reply(service.start_scrub(actor).await?),
        Request::AcceptLoss(verb) => verb.reply(service.accept_loss(actor, &verb).await?),
    })
}

fn bounded(query: &ListQuery) -> Result<&ListQuery> {
    if query.limit > Some(MAX_LIMIT) {
        return Err(invalid(format!("limit must be at most {MAX_LIMIT}")));
    }
    Ok(query)
}

impl Requester {
    /// Finds the NATS connection that sent a request. Fails for other protocols and for clients inside the broker, whose
    /// address or identity is not the sender's.
    async fn find(service: &Service, message: &AdminRequest) -> Result<Self> {
        let describe = |client: &Client<'_>| {
            (client.peer.port() != 0).then(|| Self {
                principal: client.principal.clone(),
                peer: client.peer,
                is_websocket: client.is_websocket,
            })
        };
        let mut sources = service.connection_sources.iter();
        let found = match sources.find(|(protocol, _)| *protocol == Protocol::Nats) {
            Some((_, source)) => {
                let ids = Some(vec![message.source.conn]);
                source.collect(&service.node, ids, describe).await.pop()
            }
            None => None,
        };
        Ok(found.ok_or_else(|| Denied("this request needs a NATS connection".to_owned()))?)
    }

    /// Authorizes the requester by the same rules as the console's HTTP port.
    fn admit(&self, service: &Service) -> Result<Actor, Denied> {
        let users = service.access.users();
        let address = self.peer.ip().to_canonical();
        // Without credentials, a WebSocket may have been opened by any page in a browser on this machine.
        if !users.is_required() && (!address.is_loopback() || self.is_websocket) {
            return Err(Denied(
                "a broker without users can be administered from loopback only, and not over WebSocket: \
                 configure a user with an admin_role"
                    .to_owned(),
            ));
        }
        if !users.allows_connection_type(&self.principal, Api::Console.section()) {
            return Err(Denied(format!(
                "CONSOLE is not in the allowed_connection_types of user {:?}",
                self.principal.name()
            )));
        }
        Actor::new(&service.access, self.principal.clone(), VIA, Some(address))
    }
}

/// Sends `{"data": ...}` or `{"error": {"code", "description"}}`, in as many messages as the payload limits require.
fn send(service: &Service, message: &AdminRequest, response: Result<Value>, max_payload: Option<usize>) {
    let Ok(account) = own_account(service, message) else {
        return;
    };
    let max_bytes = service.node.limits.max_pending_bytes / 2;
    let text = response.and_then(|data| {
        let text = json!({ "data": data }).to_string();
        if text.len() <= max_bytes {
            Ok(text)
        } else {
            Err(Kind::TooLarge.with(format!(
                "the response of {} bytes exceeds half of a client's max_pending: use the admin API",
                text.len()
            )))
        }
    });
    let text = text.unwrap_or_else(|error| {
        json!({"error": {"code": error.kind.status().as_u16(), "description": error.message}}).to_string()
    });
    let part_bytes = max_payload
        .unwrap_or(usize::MAX)
        .min(
            account
                .max_payload_bytes()
                .map_or(usize::MAX, |limit| limit as usize),
        )
        .clamp(MIN_PART_BYTES, MAX_PART_BYTES);
    let continued = format!("NATS/1.0\r\n{CONTINUED_HEADER}: 1\r\n\r\n");
    let mut injection = Injection::new(&account);
    let mut parts = text.as_bytes().chunks(part_bytes - continued.len()).peekable();
    while let Some(part) = parts.next() {
        let headers = if parts.peek().is_some() {
            continued.as_bytes()
        } else {
            b""
        };
        injection.push(&message.reply, &message.reply, b"", headers, part);
    }
    service.node.inject_privately(message.source, injection);
}
