//! Serves the verbs for queues, exchanges, bindings and policies.

use std::sync::Arc;
use std::time::Duration;

use front_common::admin_endpoint::{self, AdminEndpoint, AdminRequest};
use mainstem_auth::Actor;
use mainstem_core::auth::Principal;
use mainstem_exchanges::RowRef;
use mainstem_queues::operations::OperationError;
use mainstem_queues::{QueueDeclaration, permissions};
use serde::Deserialize;
use serde_json::Value;

use super::{actor, ambiguous_account, invalid, own_account, parse_body, parse_request, queue_list};
use crate::exchanges::{self, link_of};
use crate::model::verbs::amqp::{
    BindingList, ExchangeList, ListBindings, NAMES, PREFIX, PolicyList, Request, Unbound,
};
use crate::model::verbs::{Done, Verb as _};
use crate::model::{Binding, ListQuery, Removed};
use crate::{DataLossGuard, Result, Service, queues};

const BINDINGS_PER_PAGE: usize = 1_000;

pub(super) struct AmqpHandler(pub(super) Arc<Service>);

#[derive(Default, Deserialize)]
#[serde(default)]
struct Scope {
    account: Option<String>,
}

impl admin_endpoint::AdminHandler for AmqpHandler {
    const PREFIX: &'static str = PREFIX;
    const VERBS: &'static [&'static str] = NAMES;
    const IS_BROADCAST: bool = false;
    /// The request timeout is long, because an unreachable node delays changes to exchanges.
    const TIMEOUT: Duration = Duration::from_secs(30);

    /// A malformed request is allowed, so that it gets its parse error.
    fn permits(principal: &Principal, verb: &str, body: &[u8]) -> bool {
        parse_request(Request::parse, verb, body)
            .and_then(|request| is_permitted(principal, &request))
            .unwrap_or(true)
    }

    async fn handle(
        &self,
        endpoint: &AdminEndpoint<Self>,
        request: &AdminRequest,
    ) -> Option<Result<Value, String>> {
        Some(
            respond(&self.0, endpoint, request)
                .await
                .map_err(|error| error.message),
        )
    }
}

fn is_permitted(principal: &Principal, request: &Request) -> Result<bool> {
    let decision = match request {
        // Lists show no messages, and a broker with users adds no virtual host.
        Request::ListQueues(_)
        | Request::ListExchanges(_)
        | Request::ListBindings(_)
        | Request::ListPolicies(_)
        | Request::AddVhost(_) => Ok(()),
        Request::DeclareQueue(verb) => {
            permissions::declare_queue(principal, &queues::declaration_of(&verb.queue())?)
        }
        Request::DeleteQueue(verb) => {
            permissions::delete_queue(principal, &QueueDeclaration::named(&verb.name))
        }
        Request::PurgeQueue(verb) => permissions::read_queue(principal, &verb.name),
        Request::DeclareExchange(verb) => {
            let alternate = verb.arguments.get("alternate-exchange").and_then(Value::as_str);
            permissions::declare_exchange(principal, &verb.name, alternate)
        }
        Request::DeleteExchange(verb) => permissions::delete_exchange(principal, &verb.name),
        Request::AddBinding(verb) => permissions::bind(principal, link_of(&verb.0.binding())?),
        Request::RemoveBinding(verb) => permissions::unbind(principal, link_of(&verb.0.binding())?),
        Request::SetPolicy(_) | Request::RemovePolicy(_) | Request::SetVhost(_) => {
            permissions::change_policies(principal)
        }
    };
    Ok(decision.is_ok())
}

async fn respond(
    service: &Service,
    endpoint: &AdminEndpoint<AmqpHandler>,
    message: &AdminRequest,
) -> Result<Value> {
    let store = service.store().map_err(|_| OperationError::queues_disabled())?;
    let wanted = parse_body::<Scope>(&message.body)?.account;
    // The account that the request names; `None` for all accounts.
    let account = || match wanted
        .as_deref()
        .and_then(|name| store.queues.vhost_principal(name))
    {
        Some(anonymous) => Ok(Some(Arc::clone(anonymous.account()))),
        None => endpoint
            .scope(message.account, wanted.as_deref())
            .map_err(invalid),
    };
    let in_account = || actor(service, message, account()?.ok_or_else(ambiguous_account)?);
    Ok(
        match parse_request(Request::parse, message.verb, &message.body)? {
            Request::ListQueues(verb) => {
                verb.reply(queue_list::page(&store, account()?.as_deref(), &verb).await)
            }
            Request::DeclareQueue(verb) => {
                let actor = in_account()?;
                service.create_queue(&actor, &verb.queue()).await?;
                let accounts = std::slice::from_ref(&actor.account().name);
                verb.reply(queue_list::find_by_name(&store, accounts, &verb.name).await)
            }
            Request::DeleteQueue(verb) => {
                let actor = in_account()?;
                let deleted = service.delete_queue(&actor, &verb.name, verb.if_unused, verb.if_empty);
                verb.reply(Removed {
                    messages: deleted.await?,
                })
            }
            Request::PurgeQueue(verb) => verb.reply(Removed {
                messages: service.purge_queue(&in_account()?, &verb.name).await?,
            }),
            Request::ListExchanges(verb) => verb.reply(list_exchanges(service, &in_account()?).await?),
            Request::DeclareExchange(verb) => verb.reply(
                service
                    .create_exchange(&in_account()?, &verb.exchange())
                    .await
                    .map(done)?,
            ),
            Request::DeleteExchange(verb) => verb.reply(
                service
                    .delete_exchange(&in_account()?, &verb.name, verb.if_unused)
                    .await
                    .map(done)?,
            ),
            Request::ListBindings(verb) => verb.reply(list_bindings(service, &in_account()?, &verb).await?),
            Request::AddBinding(verb) => verb.reply(
                service
                    .create_binding(&in_account()?, &verb.0.binding())
                    .await
                    .map(done)?,
            ),
            Request::RemoveBinding(verb) => verb.reply(Unbound {
                removed: service.unbind(&in_account()?, &verb.0.binding()).await?,
            }),
            Request::ListPolicies(verb) => {
                let actor = in_account()?;
                verb.reply(PolicyList {
                    policies: service.policies(&actor)?,
                    default_queue_type: store.queues.default_queue_type(&actor.account().name).to_owned(),
                })
            }
            Request::SetPolicy(verb) => {
                let guard = DataLossGuard {
                    refuse_data_loss: verb.refuse_data_loss,
                };
                verb.reply(
                    service
                        .set_policy(&in_account()?, verb.policy.clone(), guard)
                        .await
                        .map(done)?,
                )
            }
            Request::RemovePolicy(verb) => {
                let guard = DataLossGuard {
                    refuse_data_loss: verb.refuse_data_loss,
                };
                verb.reply(
                    service
                        .delete_policy(&in_account()?, &verb.name, guard)
                        .await
                        .map(done)?,
                )
            }
            Request::AddVhost(verb) => {
                let actor = actor(service, message, own_account(service, message)?)?;
                verb.reply(
                    service
                        .create_vhost(&actor, wanted.as_deref().unwrap_or_default())
                        .await
                        .map(done)?,
                )
            }
            Request::SetVhost(verb) => verb.reply(
                service
                    .set_default_queue_type(&in_account()?, &verb.default_queue_type)
                    .await
                    .map(done)?,
            ),
        },
    )
}

fn done((): ()) -> Done {
    Done {}
}

async fn list_exchanges(service: &Service, actor: &Actor) -> Result<ExchangeList> {
    // Read the confirmed topology first, so that an export fails rather than lists a stale copy.
    service.topology(actor).await?;
    let exchanges = service.exchanges(actor, &ListQuery::all()).await?.items;
    Ok(ExchangeList { exchanges })
}

async fn list_bindings(service: &Service, actor: &Actor, request: &ListBindings) -> Result<BindingList> {
    let topology = service.topology(actor).await?;
    let page = topology.bindings(request.after.map(RowRef::from), BINDINGS_PER_PAGE);
    let bindings = page.iter().map(|found| Binding {
        id: String::new(),
        ..exchanges::binding(found)
    });
    let is_wanted = |binding: &Binding| {
        request
            .source
            .as_ref()
            .is_none_or(|source| *source == binding.source)
    };
    Ok(BindingList {
        bindings: bindings.filter(is_wanted).collect(),
        next: page.last().map(|(row_ref, _)| (*row_ref).into()),
    })
}
