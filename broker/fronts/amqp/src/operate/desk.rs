//! Requests of operators over NATS, below `$JS.API.AMQP.`. The node that the operator is connected to answers.

use std::sync::{Arc, Weak};
use std::time::Duration;

use mainstem_front::desk::{self, Asked, Operator};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{exchanges, policies, queues};
use crate::error::Refusal;
use crate::front::Front;

pub(crate) type Desk = desk::Desk<Clerk>;

/// Who answers.
pub(crate) struct Clerk(Weak<Front>);

/// Answers from now on, on the runtime on which this is called.
pub(crate) fn open(front: &Arc<Front>, operator: Operator) -> Arc<Desk> {
    let clerk = Clerk(Arc::downgrade(front));
    Desk::open(&front.node, operator, front.start, clerk)
}

/// What every request may say.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Scope {
    account: Option<String>,
}

/// As a client sees its account.
pub(super) const VHOST: &str = "/";

impl desk::Clerk for Clerk {
    const PREFIX: &'static str = "$JS.API.AMQP.";
    const VERBS: &'static [&'static str] = &[
        "QUEUE.LIST",
        "QUEUE.DECLARE",
        "QUEUE.DELETE",
        "QUEUE.PURGE",
        "EXCHANGE.LIST",
        "EXCHANGE.DECLARE",
        "EXCHANGE.DELETE",
        "BINDING.LIST",
        "BINDING.ADD",
        "BINDING.REMOVE",
        "POLICY.LIST",
        "POLICY.SET",
        "POLICY.REMOVE",
    ];
    const ASKS_ALL: bool = false;
    /// Nodes that can not be reached hold up changes of exchanges for a while.
    const PATIENCE: Duration = Duration::from_secs(30);

    async fn answer(&self, desk: &Desk, asked: &Asked) -> Option<Result<Value, String>> {
        let front = self.0.upgrade()?;
        let Some(store) = front.store() else {
            return Some(Err(Refusal::no_queues().to_string()));
        };
        let account = desk::read(&asked.body)
            .and_then(|scope: Scope| desk.scope(asked.account, scope.account.as_deref()));
        let account = match account {
            Ok(account) => account.map(|account| account.name.as_str().into()),
            Err(problem) => return Some(Err(problem)),
        };
        if asked.verb == "QUEUE.LIST" {
            return Some(queues::list(&store, account, &asked.body).await);
        }
        let Some(account) = account else {
            return Some(Err("account is ambiguous: specify one with --account".to_owned()));
        };
        let body = &asked.body;
        let done = match asked.verb {
            "QUEUE.DECLARE" => queues::declare(&store, account, body).await,
            "QUEUE.DELETE" => queues::delete(&store, account, body).await,
            "QUEUE.PURGE" => queues::purge(&store, account, body).await,
            "EXCHANGE.LIST" => exchanges::list(&store, &account).await,
            "EXCHANGE.DECLARE" => exchanges::declare(&store, &account, body).await,
            "EXCHANGE.DELETE" => exchanges::delete(&store, &account, body).await,
            "BINDING.LIST" => exchanges::bindings(&store, &account, body).await,
            "POLICY.LIST" => Ok(json!({ "policies": store.queues.policies(&account) })),
            "POLICY.SET" => policies::set(&store, account, body).await,
            "POLICY.REMOVE" => policies::remove(&store, account, body).await,
            "BINDING.ADD" => exchanges::bind(&store, account, body, true).await,
            // There is no other verb.
            _ => exchanges::bind(&store, account, body, false).await,
        };
        Some(done)
    }
}
