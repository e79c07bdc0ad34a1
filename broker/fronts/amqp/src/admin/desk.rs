//! Requests of operators over NATS, below `$JS.API.AMQP.`. The node that the operator is connected to answers.

use std::sync::{Arc, Weak};
use std::time::Duration;

use mainstem_core::auth::Principal;
use mainstem_front::desk::{self, Asked, Operator};
use mainstem_queues::permissions;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{exchanges, policies, queues};
use crate::error::Refusal;
use crate::front::Front;
use crate::session::queue::Asker;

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
const VHOST: &str = "/";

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
        "VHOST.ADD",
    ];
    const ASKS_ALL: bool = false;
    /// Nodes that can not be reached hold up changes of exchanges for a while.
    const PATIENCE: Duration = Duration::from_secs(30);

    /// Lists show no messages. A malformed request passes, to be answered with its error.
    fn permits(principal: &Principal, verb: &str, body: &[u8]) -> bool {
        match verb.split_once('.') {
            Some((_, "LIST")) => true,
            // It has no effect on a broker with users.
            Some(("VHOST", _)) => true,
            Some(("QUEUE", _)) => queues::permits(principal, verb, body).unwrap_or(true),
            Some(("EXCHANGE" | "BINDING", _)) => exchanges::permits(principal, verb, body).unwrap_or(true),
            _ => permissions::change_policies(principal).is_ok(),
        }
    }

    async fn answer(&self, desk: &Desk, asked: &Asked) -> Option<Result<Value, String>> {
        let front = self.0.upgrade()?;
        let Some(store) = front.store() else {
            return Some(Err(Refusal::no_queues().to_string()));
        };
        let wanted = match desk::read::<Scope>(&asked.body) {
            Ok(scope) => scope.account,
            Err(problem) => return Some(Err(problem)),
        };
        if asked.verb == "VHOST.ADD" {
            let name = wanted.unwrap_or_default();
            if name == desk.operator.system_account {
                return Some(Err("the system account cannot be a virtual host".to_owned()));
            }
            return Some(
                store
                    .queues
                    .create_vhost(&name)
                    .await
                    .map(|()| json!({}))
                    .map_err(|error| error.to_string()),
            );
        }
        let account = match wanted.as_deref().and_then(|name| store.queues.enter_vhost(name)) {
            Some(anonymous) => Ok(Some(Arc::clone(anonymous.account()))),
            None => desk.scope(asked.account, wanted.as_deref()),
        };
        let account = match account {
            Ok(account) => account,
            Err(problem) => return Some(Err(problem)),
        };
        if asked.verb == "QUEUE.LIST" {
            let account = account.map(|account| account.name.as_str().into());
            return Some(queues::list(&store, account, &asked.body).await);
        }
        let Some(account) = account else {
            return Some(Err("account is ambiguous: specify one with --account".to_owned()));
        };
        let principal = match (asked.account == account.id, &asked.principal, &asked.user) {
            (true, Some(principal), _) => Some(principal.clone()),
            (true, None, Some(user)) => front.access.owner(user, &account, None),
            // What is declared anonymously, or by the system account, has no owner.
            _ => Some(Principal::service("operator", account, None)),
        };
        let Some(principal) = principal else {
            return Some(Err("permission denied: the user was removed".to_owned()));
        };
        let asker = Asker {
            principal,
            vhost: VHOST.into(),
            owner: "".into(),
        };
        let (account, body) = (asker.account(), &asked.body);
        let done = match asked.verb {
            "QUEUE.DECLARE" => queues::declare(&store, &asker, body).await,
            "QUEUE.DELETE" => queues::delete(&store, &asker, body).await,
            "QUEUE.PURGE" => queues::purge(&store, &asker, body).await,
            "EXCHANGE.LIST" => exchanges::list(&store, account).await,
            "EXCHANGE.DECLARE" => exchanges::declare(&store, &asker, body).await,
            "EXCHANGE.DELETE" => exchanges::delete(&store, &asker, body).await,
            "BINDING.LIST" => exchanges::bindings(&store, account, body).await,
            "POLICY.LIST" => Ok(json!({ "policies": store.queues.policies(account) })),
            "POLICY.SET" => policies::set(&store, &asker, body).await,
            "POLICY.REMOVE" => policies::remove(&store, &asker, body).await,
            "BINDING.ADD" => exchanges::bind(&store, &asker, body, true).await,
            // There is no other verb.
            _ => exchanges::bind(&store, &asker, body, false).await,
        };
        Some(done)
    }
}
