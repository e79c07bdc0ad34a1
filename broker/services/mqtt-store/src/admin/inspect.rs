//! Retained values and stored subscriptions, for the message browser and the flow view.

use std::sync::Arc;
use std::time::Instant;

use mainstem_core::account::Account;
use mainstem_core::auth::Principal;
use mainstem_streams::matching::matches;
use mainstem_streams::{Error, StoredMessage, TrustedClock};
use wire_mqtt::QoS;

use super::{Frontend, clients, retained};
use crate::message::Message;
use crate::record::Record;
use crate::store::{MESSAGES, RETAINED, session_client_id};
pub use crate::tables::on_damage;

pub const RETAINED_STREAM: &str = RETAINED.name;
/// Name of the MQTT message stream. Each of its consumers is a shared subscription, with the topic filter as its description.
pub const MESSAGE_STREAM: &str = MESSAGES.name;
pub const MESSAGE_PREFIX: &str = MESSAGES.prefix;

/// The filters on [`RETAINED_STREAM`] for a topic filter; `None` if it is invalid.
pub fn retained_filters(filter: &str) -> Option<Vec<String>> {
    let subjects = retained::subjects(filter)?;
    Some(
        subjects
            .iter()
            .map(|subject| format!("{}{subject}", RETAINED.prefix))
            .collect(),
    )
}

/// The topic and QoS of a row of [`RETAINED_STREAM`]; `None` if a subscription of `principal` would not get it.
pub fn retained_value(
    row: &StoredMessage,
    principal: &Principal,
    clock: &TrustedClock,
) -> Option<(String, u8)> {
    let message = Message::new(row, RETAINED.prefix, true);
    let is_delivered = !row.payload.is_empty()
        && !message.is_expired(clock)
        && message.check_deliverable(principal, None).is_ok();
    is_delivered.then(|| {
        (
            String::from_utf8_lossy(&message.topic).into_owned(),
            message.qos as u8,
        )
    })
}

/// A stored session that subscribes to a given subject with QoS 1 or 2.
pub struct StoredSubscriber {
    pub client_id: String,
    pub filter: String,
    pub is_offline: bool,
    /// The backlog over all of the session's subscriptions. Counting it needs a local replica of [`MESSAGE_STREAM`].
    pub backlog: Option<u64>,
}

/// Finds up to `limit` stored sessions that subscribe to `subject`, and counts their backlogs until `count_until`.
///
/// # Errors
/// The sessions cannot be read.
pub async fn stored_subscribers(
    front: &dyn Frontend,
    account: &Arc<Account>,
    subject: &[u8],
    limit: usize,
    count_until: Instant,
) -> Result<Vec<StoredSubscriber>, Error> {
    let store = front.store().ok_or(Error::NotAvailable)?;
    let mut found = Vec::new();
    for row in store
        .tickets
        .routes
        .for_account(&account.name)
        .find(subject, limit)
        .await?
    {
        let Some(record) = Record::decode(&row.payload) else {
            continue;
        };
        let client_id = session_client_id(&row.subject)
            .or_else(|| record.extension.client_id.as_deref().map(str::to_owned))
            .unwrap_or_else(|| String::from_utf8_lossy(&row.subject).into_owned());
        let owner = store
            .access
            .owner_principal(&record.user, account, Some(&client_id));
        let Some(filter) = matching_filter(&record, subject)
            .filter(|_| owner.is_none_or(|owner| owner.may_receive(subject)))
        else {
            continue;
        };
        let filters: Vec<_> = record.stored_filters().collect();
        let unsent = if Instant::now() < count_until {
            clients::count_backlog(&store, &account.name, &filters, record.cursor)
                .await
                .ok()
        } else {
            None
        };
        found.push(StoredSubscriber {
            client_id,
            filter: filter.to_owned(),
            is_offline: record.attached_process == 0,
            backlog: unsent.map(|unsent| unsent + record.in_flight.len() as u64),
        });
    }
    Ok(found)
}

fn matching_filter<'a>(record: &'a Record, subject: &[u8]) -> Option<&'a str> {
    record.subscriptions.iter().find_map(|(filter, options)| {
        let subjects = options.subjects(filter)?;
        let is_stored = options.qos != QoS::AtMostOnce && subjects.group.is_none();
        let is_hidden = options.starts_with_wildcard && subject.starts_with(b"$");
        (is_stored && !is_hidden && subjects.filters.iter().any(|filter| matches(subject, filter)))
            .then_some(&**filter)
    })
}
