//! The operator subjects below `$JS.API`, which the CLI uses. Their JSON format is fixed by released clients.
//!
//! They must work during a rolling upgrade, so they do not use this crate's node calls: either one node responds using the lower
//! layers, or each node responds for its own part.

mod amqp;
mod groups;
mod mqtt;
mod queue_list;
mod topics;

use std::sync::Arc;

use front_common::desk::{self, Asked, Desk, Operator};
use mainstem_core::account::Account;
use mainstem_core::auth::{Actor, Principal};

use crate::{Error, Kind, Result, Service};

pub struct Subjects {
    amqp: Arc<Desk<amqp::Clerk>>,
    groups: Arc<Desk<groups::Clerk>>,
    mqtt: Arc<Desk<mqtt::Clerk>>,
    topics: Arc<Desk<topics::Clerk>>,
}

impl Subjects {
    /// Starts serving the subjects on the current runtime.
    pub fn open(service: &Arc<Service>) -> Self {
        let operator = || Operator {
            node_name: service.node_name.clone(),
            system_account: service.system_account.clone(),
        };
        let (node, process, service) = (&service.node, rand::random(), || Arc::clone(service));
        Self {
            amqp: Desk::open(node, operator(), process, amqp::Clerk(service())),
            groups: Desk::open(node, operator(), process, groups::Clerk(service())),
            mqtt: Desk::open(node, operator(), process, mqtt::Clerk { service: service() }),
            topics: Desk::open(node, operator(), process, topics::Clerk(service())),
        }
    }

    /// Extends the subscriptions to accounts that a reload has added.
    pub fn reload(&self) {
        self.amqp.attend();
        self.groups.attend();
        self.mqtt.attend();
        self.topics.attend();
    }
}

/// Builds the actor for the requester in `account`, which is the requester's own unless [`AdminEndpoint::scope`] has allowed
/// another.
fn actor(service: &Service, asked: &Asked, account: Arc<Account>) -> Result<Actor> {
    let principal = match (asked.account == account.id, &asked.principal, &asked.user) {
        (true, Some(principal), _) => Some(principal.clone()),
        (true, None, Some(user)) => service.access.owner(user, &account, None),
        // Resources declared anonymously, or by the system account, have no owner.
        _ => Some(Principal::service("operator", account, None)),
    };
    let principal =
        principal.ok_or_else(|| Kind::Forbidden.with("permission denied: the user was removed"))?;
    Ok(Actor::of_client(
        &service.access,
        principal,
        asked.user.as_deref(),
    ))
}

fn own_account(service: &Service, asked: &Asked) -> Result<Arc<Account>> {
    service
        .node
        .accounts
        .get(asked.account)
        .ok_or_else(|| invalid("account no longer exists"))
}

fn read<T: Default + serde::de::DeserializeOwned>(body: &[u8]) -> Result<T> {
    desk::read(body).map_err(invalid)
}

fn invalid(message: impl ToString) -> Error {
    Kind::Invalid.with(message)
}

fn ambiguous() -> Error {
    invalid("account is ambiguous: specify one with --account")
}
