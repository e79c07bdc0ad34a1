//! Serves `$JS.API.AMQP.QUEUE.LIST`. The message counts are confirmed by a quorum, as in AMQP's `queue.declare`.

use futures_util::future::join_all;
use mainstem_core::account::Account;
use mainstem_streams::StreamRef;

use crate::model::verbs::amqp::{ListQueues, QueueCursor, QueueList, QueueRow};
use crate::{Store, queues};

/// Queues per page, and so the number of concurrent requests to leaders.
const PAGE_SIZE: usize = 128;

/// Returns a page of the queues of one account, or of all accounts.
pub(super) async fn page(store: &Store, account: Option<&Account>, request: &ListQueues) -> QueueList {
    let mut accounts: Vec<String> = match account {
        Some(account) => vec![account.name.clone()],
        None => store.streams.accounts().iter().map(ToString::to_string).collect(),
    };
    accounts.sort();
    if let Some(name) = &request.name {
        return find_by_name(store, &accounts, name).await;
    }
    let from = request.after.clone().unwrap_or_default();
    let mut remaining = PAGE_SIZE;
    let mut found = Vec::new();
    let mut next = None;
    for account in accounts.into_iter().filter(|account| *account >= from.account) {
        let offset = if account == from.account { from.offset } else { 0 };
        let names = store
            .streams
            .stream_names(&account, Some("$QUEUE.>"), offset, remaining)
            .items;
        found.extend(
            names
                .iter()
                .filter_map(|name| store.streams.find(&account, name).ok()),
        );
        remaining -= names.len();
        if remaining == 0 {
            next = Some(QueueCursor {
                account,
                offset: offset + names.len(),
            });
            break;
        }
    }
    let queues = describe(store, found).await;
    QueueList { queues, next }
}

pub(super) async fn find_by_name(store: &Store, accounts: &[String], name: &str) -> QueueList {
    let stream = mainstem_queues::stream_name_of(name);
    let found = accounts
        .iter()
        .filter_map(|account| store.streams.find(account, &stream).ok())
        .collect();
    let queues = describe(store, found).await;
    QueueList { queues, next: None }
}

async fn describe(store: &Store, streams: Vec<StreamRef>) -> Vec<QueueRow> {
    let rows = streams.into_iter().map(|stream| async move {
        let queue = queues::queue_from_config(&*store.streams.config(stream.account(), stream.name())?);
        let counts = store.queues.counts(&stream).await.ok();
        Some(QueueRow {
            account: stream.account().to_string(),
            name: queue.name,
            durable: queue.durable,
            auto_delete: queue.auto_delete,
            exclusive: queue.exclusive,
            arguments: queue.arguments,
            ignored_arguments: queue.ignored_arguments,
            policy: queue.policy,
            messages_ready: counts.as_ref().map(|counts| counts.ready),
            messages_unacknowledged: counts.as_ref().map(|counts| counts.unacked),
            consumers: counts.as_ref().map(|counts| counts.readers),
        })
    });
    join_all(rows).await.into_iter().flatten().collect()
}
