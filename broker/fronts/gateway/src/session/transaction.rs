//! STOMP transactions. Each has its own connection for sends, and its acknowledgements are applied once the sends are stored.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use front_clients::{Headers, stomp};
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, oneshot};

use super::remote::Operation;
use super::token::Token;
use crate::call::Call;
use crate::consume::DEFAULT_LEASE;
use crate::consume::settle::{self, Action, MAX_HANDLES, Settlement};
use crate::error::{Error, Result};
use crate::publish::{Published, idempotency};

const TRANSACTION_HEADER: (&str, &str) = ("transaction", "http");

pub(crate) type SharedTransaction = Arc<Mutex<Transaction>>;

pub(crate) struct Transaction {
    /// The open connection or, once the transaction has ended, the error for later requests. Dropping the sender retires the
    /// registration.
    client: Result<(stomp::Client, oneshot::Sender<()>)>,
    message_ids: HashSet<String>,
    progress: Progress,
}

#[derive(Clone, Default, Deserialize, Serialize)]
pub(crate) struct Progress {
    settlements: Vec<Settlement>,
    is_committed: bool,
}

#[derive(Deserialize, Serialize)]
pub(crate) enum Step {
    Add(Vec<Settlement>),
    Inspect,
    Commit,
    Abort,
}

impl Step {
    pub(crate) async fn run(self, call: &Call, token: Token) -> Result<Progress> {
        Operation::Transaction(token.id, self).run(call, token.node).await
    }
}

pub(crate) async fn begin(call: &Call, timeout: Duration) -> Result<Token> {
    let mut client = stomp::Client::connect(call.clients(), call.principal()).await?;
    client.call("BEGIN", &[TRANSACTION_HEADER], &[]).await?;
    let (open, ended) = oneshot::channel();
    let transaction = Transaction {
        client: Ok((client, open)),
        message_ids: HashSet::new(),
        progress: Progress::default(),
    };
    let token = Token {
        node: call.gateway.node_id(),
        id: rand::random(),
        number: 0,
    };
    let registration =
        call.gateway
            .transactions
            .insert(call.principal(), token.id, None, Arc::new(transaction.into()))?;
    tokio::spawn(tokio::time::timeout(timeout, async move {
        let _ = ended.await;
        // The outcome stays available for a repeated commit.
        let _ = registration.retire().await;
    }));
    Ok(token)
}

fn unknown_transaction() -> Error {
    Error::not_found("the transaction is unknown or has timed out")
}

pub(crate) async fn send(call: &Call, id: u64, destination: &str, mut headers: Headers) -> Result<Published> {
    call.caller.admit_messages(1, call.body.len()).await?;
    // The transaction's connection keeps the message without waiting for room.
    call.clients()
        .node
        .budget
        .require_room()
        .map_err(Error::unavailable)?;
    let found = call.gateway.transactions.get(call.principal(), id);
    let mut guard = found.ok_or_else(unknown_transaction)?.lock_owned().await;
    let message_id = idempotency::message_id(call)?;
    let transaction = &mut *guard;
    let (client, _) = transaction.client.as_mut().map_err(|error| error.clone())?;
    let duplicate = message_id
        .as_ref()
        .is_some_and(|id| transaction.message_ids.contains(id));
    if !duplicate {
        headers.insert(
            0,
            (TRANSACTION_HEADER.0.to_owned(), TRANSACTION_HEADER.1.to_owned()),
        );
        client.set_http_context(call.trace_context());
        client.publish(destination, &headers, &call.body).await?;
        transaction.message_ids.extend(message_id);
    }
    client.confirm().await.inspect_err(|error| {
        transaction.client = Err(Error::conflict(format!("the transaction was aborted: {error}")))
    })?;
    Ok(Published {
        duplicate,
        is_unconfirmed: true,
        ..Published::default()
    })
}

/// Commits the transaction. Idempotent, but not cancel safe.
pub(crate) async fn commit(call: Call, token: Token) -> Result<()> {
    let before = Step::Inspect.run(&call, token).await?;
    // Extend the leases first. A message whose lease has expired will be processed again, so the transaction's sends must not be
    // committed.
    let extensions = before
        .settlements
        .iter()
        .map(|settlement| Settlement {
            action: Action::Extend(DEFAULT_LEASE),
            ..*settlement
        })
        .collect();
    if !before.is_committed
        && let Err(error) = settle::apply_on_owning_nodes(&call, extensions).await
    {
        Step::Abort.run(&call, token).await?;
        return Err(Error {
            failed: error.failed,
            ..Error::conflict(format!("the transaction was aborted: {}", error.error))
        });
    }
    match settle::apply_on_owning_nodes(&call, Step::Commit.run(&call, token).await?.settlements).await {
        // An earlier commit attempt already settled the handles.
        Err(error) if before.is_committed && error.status == 404 => Ok(()),
        Err(error) => Err(Error {
            error: format!("the messages were sent, but {}", error.error),
            ..error
        }),
        Ok(()) => Ok(()),
    }
}

pub(super) async fn apply_step(call: &Call, id: u64, step: Step) -> Result<Progress> {
    let found = call.gateway.transactions.get_to_finish(call.principal(), id);
    let mut transaction = found.ok_or_else(unknown_transaction)?.lock_owned().await;
    tokio::spawn(async move { transaction.apply(step).await })
        .await
        .map_err(Error::unavailable)?
}

impl Transaction {
    async fn apply(&mut self, step: Step) -> Result<Progress> {
        match (step, &mut self.client) {
            (Step::Inspect | Step::Commit, _) if self.progress.is_committed => {}
            (_, Err(error)) => return Err(error.clone()),
            (Step::Inspect, _) => {}
            (Step::Add(more), _) if self.progress.settlements.len() + more.len() > MAX_HANDLES => {
                return Err(settle::too_many_handles());
            }
            (Step::Add(more), _) => self.progress.settlements.extend(more),
            (Step::Abort, _) => self.client = Err(Error::conflict("the transaction was aborted")),
            (Step::Commit, Ok((client, _))) => {
                let outcome = client.call("COMMIT", &[TRANSACTION_HEADER], &[]).await;
                self.progress.is_committed = outcome.is_ok();
                self.client = Err(Error::conflict(match &outcome {
                    Ok(()) => "the transaction is committed".to_owned(),
                    Err(error) => format!("the commit failed, and some messages may have been sent: {error}"),
                }));
                outcome?;
            }
        }
        Ok(self.progress.clone())
    }
}
