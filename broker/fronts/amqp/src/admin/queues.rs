//! Queues, as operators ask for them.

use std::collections::BTreeMap;
use std::sync::Arc;

use mainstem_core::auth::Principal;
use mainstem_front::desk;
use mainstem_queues::{Arguments, Counts, Life, Value as Argument, Wish, name_of, permissions};
use mainstem_streams::StreamRef;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use crate::error::Refusal;
use crate::session::queue::{self, Asker};
use crate::session::store::Store;

/// Queues of a page: as many leaders are asked at once.
const PAGE: usize = 128;
/// The streams of queues capture these.
pub(super) const SUBJECTS: &str = "$QUEUE.>";

/// A queue, in RabbitMQ's words.
#[derive(Debug, Serialize)]
struct Shown {
    account: Box<str>,
    name: String,
    durable: bool,
    auto_delete: bool,
    exclusive: bool,
    arguments: BTreeMap<String, Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    policy: Option<Box<str>>,
    /// Absent: nobody leads the queue now.
    #[serde(flatten)]
    counts: Option<ShownCounts>,
}

#[derive(Debug, Serialize)]
struct ShownCounts {
    messages_ready: u64,
    messages_unacknowledged: u64,
    consumers: u64,
}

impl From<Counts> for ShownCounts {
    fn from(counts: Counts) -> Self {
        Self {
            messages_ready: counts.ready,
            messages_unacknowledged: counts.held,
            consumers: counts.readers,
        }
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct List {
    /// Only this queue.
    name: Option<String>,
    after: Option<After>,
}

/// Where a page begins.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
struct After {
    account: Box<str>,
    /// Queues of it that were on the pages before.
    offset: usize,
}

/// A page of an account's queues, or of all accounts'.
pub(super) async fn list(
    store: &Arc<Store>,
    account: Option<Box<str>>,
    body: &[u8],
) -> Result<Value, String> {
    let wanted: List = desk::read(body)?;
    let mut accounts: Vec<Box<str>> = match account {
        Some(account) => vec![account],
        None => store
            .streams
            .accounts()
            .iter()
            .map(|name| (**name).into())
            .collect(),
    };
    accounts.sort();
    if let Some(name) = &wanted.name {
        let stream = mainstem_queues::stream_of(name);
        let found = accounts
            .iter()
            .filter_map(|account| store.streams.find(account, &stream).ok());
        return Ok(json!({ "queues": describe(store, found.collect()).await }));
    }
    let from = wanted.after.unwrap_or_default();
    let (mut found, mut next) = (Vec::new(), None);
    for account in accounts.into_iter().filter(|account| *account >= from.account) {
        let mut offset = if account == from.account { from.offset } else { 0 };
        loop {
            let left = PAGE - found.len();
            if left == 0 {
                next = Some(After { account, offset });
                break;
            }
            let names = store.streams.stream_names(&account, Some(SUBJECTS), offset, left);
            if names.items.is_empty() {
                break;
            }
            offset += names.items.len();
            let streams = names.items.iter();
            found.extend(streams.filter_map(|name| store.streams.find(&account, name).ok()));
        }
        if next.is_some() {
            break;
        }
    }
    Ok(json!({ "queues": describe(store, found).await, "next": next }))
}

async fn describe(store: &Arc<Store>, streams: Vec<StreamRef>) -> Vec<Shown> {
    let mut asking = JoinSet::new();
    for (place, stream) in streams.into_iter().enumerate() {
        let queues = Arc::clone(&store.queues);
        asking.spawn(async move {
            let counts = queues.counts(&stream).await.ok();
            let Life {
                is_transient,
                is_auto_delete,
                owner,
            } = queues.life_of(&stream);
            let arguments = queues.arguments_of(&stream);
            let shown = Shown {
                account: (**stream.account()).into(),
                name: name_of(&stream),
                durable: !is_transient,
                auto_delete: is_auto_delete,
                exclusive: owner.is_some(),
                arguments: arguments
                    .iter()
                    .map(|(name, value)| (name.to_owned(), of_argument(value)))
                    .collect(),
                policy: queues.policy_of(&stream),
                counts: counts.map(ShownCounts::from),
            };
            (place, shown)
        });
    }
    let mut shown = asking.join_all().await;
    shown.sort_by_key(|(place, _)| *place);
    shown.into_iter().map(|(_, shown)| shown).collect()
}

fn of_argument(value: &Argument) -> Value {
    match value {
        Argument::Text(text) => Value::from(&**text),
        Argument::Integer(integer) => Value::from(*integer),
        Argument::Boolean(boolean) => Value::from(*boolean),
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Declare {
    name: Box<str>,
    durable: Option<bool>,
    auto_delete: bool,
    arguments: BTreeMap<String, Value>,
}

fn wish(body: &[u8]) -> Result<Wish, String> {
    let wanted: Declare = desk::read(body)?;
    let name = named(wanted.name)?;
    let given = wanted.arguments.iter();
    let given = given.map(|(name, value)| (name, Argument::from(value)));
    let arguments = Arguments::new(given).map_err(|error| error.to_string())?;
    Ok(Wish {
        name,
        is_made: true,
        life: Life {
            is_transient: wanted.durable == Some(false),
            is_auto_delete: wanted.auto_delete,
            owner: None,
        },
        arguments: Some(arguments),
        ..Wish::default()
    })
}

pub(super) async fn declare(store: &Arc<Store>, asker: &Asker, body: &[u8]) -> Result<Value, String> {
    let stream = queue::make(asker, store, &wish(body)?).await.map_err(told)?;
    Ok(json!({ "queues": describe(store, vec![stream]).await }))
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Name {
    name: Box<str>,
    if_unused: bool,
    if_empty: bool,
}

pub(super) async fn delete(store: &Arc<Store>, asker: &Asker, body: &[u8]) -> Result<Value, String> {
    let wanted: Name = desk::read(body)?;
    let name = named(wanted.name)?;
    // To a client that would be what it wants; who types a name wants to know that it is wrong.
    asker.find(store, &name).await.map_err(told)?;
    let only = (wanted.if_unused, wanted.if_empty);
    let messages = queue::delete_now(asker, store, &name, only).await.map_err(told)?;
    Ok(json!({ "messages": messages }))
}

pub(super) async fn purge(store: &Arc<Store>, asker: &Asker, body: &[u8]) -> Result<Value, String> {
    let wanted: Name = desk::read(body)?;
    let name = named(wanted.name)?;
    let messages = queue::purge_now(asker, store, &name).await.map_err(told)?;
    Ok(json!({ "messages": messages }))
}

pub(super) fn named(name: Box<str>) -> Result<Box<str>, String> {
    match name.is_empty() {
        true => Err("name is missing".to_owned()),
        false => Ok(name),
    }
}

pub(super) fn permits(who: &Principal, verb: &str, body: &[u8]) -> Result<bool, String> {
    let decision = match verb {
        "QUEUE.DECLARE" => permissions::declare_queue(who, &wish(body)?),
        "QUEUE.PURGE" => permissions::read_queue(who, &desk::read::<Name>(body)?.name),
        _ => permissions::delete_queue(who, &Wish::named(&desk::read::<Name>(body)?.name)),
    };
    Ok(decision.is_ok())
}

#[allow(clippy::needless_pass_by_value, reason = "for map_err")]
pub(super) fn told(refusal: Refusal) -> String {
    refusal.to_string()
}
