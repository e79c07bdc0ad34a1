//! Serves the [verbs](crate::model::verbs) below `$JS.API`, which the command line uses.
//!
//! Only [`admin`] needs an admin role. The other verbs follow their user's subject permissions, which a guard checks as the request
//! is published: a node that only receives it does not know the user, and the system account acts in other accounts without one.

mod admin;
mod amqp;
mod coverage;
mod groups;
mod mqtt;
mod queue_list;
mod topics;

use std::sync::Arc;

use front_common::admin_endpoint::{self, AdminEndpoint, AdminRequest, AdminSettings};
use mainstem_auth::Actor;
use mainstem_core::account::Account;
use mainstem_core::auth::Principal;
use serde_json::Value;

use crate::{Error, Kind, Result, Service};

pub struct OperatorSubjects {
    admin: Arc<AdminEndpoint<admin::AdminApiHandler>>,
    amqp: Arc<AdminEndpoint<amqp::AmqpHandler>>,
    groups: Arc<AdminEndpoint<groups::GroupsHandler>>,
    mqtt: Arc<AdminEndpoint<mqtt::MqttHandler>>,
    topics: Arc<AdminEndpoint<topics::TopicsHandler>>,
}

impl OperatorSubjects {
    /// Starts serving the subjects on the current runtime.
    pub fn open(service: &Arc<Service>) -> Self {
        let operator = || AdminSettings {
            node_name: service.node_name.clone(),
            system_account: service.system_account.clone(),
        };
        let node = &service.node;
        let process = rand::random();
        let service = || Arc::clone(service);
        Self {
            admin: AdminEndpoint::open(node, operator(), process, admin::AdminApiHandler(service())),
            amqp: AdminEndpoint::open(node, operator(), process, amqp::AmqpHandler(service())),
            groups: AdminEndpoint::open(node, operator(), process, groups::GroupsHandler(service())),
            mqtt: AdminEndpoint::open(
                node,
                operator(),
                process,
                mqtt::MqttHandler { service: service() },
            ),
            topics: AdminEndpoint::open(node, operator(), process, topics::TopicsHandler(service())),
        }
    }

    /// Extends the subscriptions to accounts that a reload has added.
    pub fn reload(&self) {
        self.admin.register_accounts();
        self.amqp.register_accounts();
        self.groups.register_accounts();
        self.mqtt.register_accounts();
        self.topics.register_accounts();
    }
}

/// Builds the actor for the requester in `account`, which is the requester's own unless [`AdminEndpoint::scope`] has allowed
/// another.
fn actor(service: &Service, request: &AdminRequest, account: Arc<Account>) -> Result<Actor> {
    let principal = match (request.account == account.id, &request.principal, &request.user) {
        (true, Some(principal), _) => Some(principal.clone()),
        (true, None, Some(user)) => service.access.owner_principal(user, &account, None),
        // Resources declared anonymously, or by the system account, have no owner.
        _ => Some(Principal::service("operator", account, None)),
    };
    let principal =
        principal.ok_or_else(|| Kind::Forbidden.with("permission denied: the user was removed"))?;
    Ok(Actor::for_operator_client(
        &service.access,
        principal,
        request.user.as_deref(),
    ))
}

fn own_account(service: &Service, request: &AdminRequest) -> Result<Arc<Account>> {
    service
        .node
        .accounts
        .get(request.account)
        .ok_or_else(|| invalid("account no longer exists"))
}

fn parse_body<T: Default + serde::de::DeserializeOwned>(body: &[u8]) -> Result<T> {
    admin_endpoint::parse_body(body).map_err(invalid)
}

/// Reads a request with the `parse` function of its verbs.
fn parse_request<T>(parse: fn(&str, &Value) -> serde_json::Result<T>, verb: &str, body: &[u8]) -> Result<T> {
    parse(verb, &parse_body(body)?).map_err(invalid)
}

fn invalid(message: impl ToString) -> Error {
    Kind::Invalid.with(message)
}

fn ambiguous_account() -> Error {
    invalid("account is ambiguous: specify one with --account")
}
