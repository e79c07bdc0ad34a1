//! Assigning a QoS 2 message of a shared subscription to exactly one session.
//!
//! The group's consumer delivers at least once. A member therefore records the delivery in its session, then appends a claim to
//! the message stream, and only then sends the message. The stream's deduplication accepts one claim per group and message. A
//! session that is resumed between the two writes repeats its claim, and recognizes its own by the payload.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use mainstem_core::Conn;
use mainstem_mqtt_store::claims::{ID_PREFIX, SUBJECT};
use mainstem_mqtt_store::message::SHARED_FLAG;
use mainstem_mqtt_store::store::{AccountStreams, MESSAGES, Store, StoredSession, session_subject};
use mainstem_routing::is_transient;
use mainstem_streams::command::Conditions;
use mainstem_streams::{AckKind, Error};
use tokio::task::JoinSet;
use wire_mqtt::QoS;

use crate::connection::{Connection, WithClient, spawn_then};
use crate::consume::outbox;
use crate::consume::shared::{self, SharedDelivery};
use crate::session::persistence::{self, AfterSave};

const RETRY_DELAY: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, PartialEq, Eq)]
enum ClaimOutcome {
    /// Holds the stream sequence of the claim.
    Won(u64),
    Lost,
    /// The claim cannot be stored. The message is delivered rather than stalled.
    Unchecked,
}

struct Claim {
    key: String,
    owner: Vec<u8>,
    /// Whether an earlier attempt may have succeeded.
    is_retry: bool,
}

impl Claim {
    fn new(consumer: &str, seq: u64, client_id: &str, packet_id: u16, is_retry: bool) -> Self {
        Self {
            key: format!("{ID_PREFIX}{consumer}/{seq}"),
            owner: [&packet_id.to_be_bytes()[..], &session_subject(client_id)].concat(),
            is_retry,
        }
    }

    async fn decide(mut self, store: &Store, account_streams: &AccountStreams) -> ClaimOutcome {
        loop {
            match self.attempt(store, account_streams).await {
                Err(error) if is_transient(&error) => self.is_retry = true,
                outcome => return outcome.unwrap_or(ClaimOutcome::Unchecked),
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn attempt(&self, store: &Store, account_streams: &AccountStreams) -> Result<ClaimOutcome, Error> {
        let subject = [MESSAGES.prefix, SUBJECT].concat();
        // A claim is withdrawn by deleting it. The next claim includes the withdrawn claim's sequence in its message ID, to get
        // past deduplication.
        let mut withdrawn = 0;
        loop {
            let id = format!("{}/{withdrawn}", self.key);
            let conditions = Conditions {
                msg_id: id.as_bytes(),
                ..Conditions::default()
            };
            let stored = store
                .publish(
                    &account_streams.messages,
                    subject.as_bytes(),
                    (b"", &self.owner),
                    conditions,
                )
                .await?;
            if !stored.duplicate {
                return Ok(ClaimOutcome::Won(stored.seq));
            }
            // A replica that is behind may still have a withdrawn claim.
            store
                .last_seq_of(&account_streams.account.name, &MESSAGES)
                .await?;
            match store
                .read_message(&account_streams.account.name, stored.seq)
                .await?
            {
                Some(claim) if self.is_retry && claim.payload == self.owner => {
                    return Ok(ClaimOutcome::Won(stored.seq));
                }
                Some(_) => return Ok(ClaimOutcome::Lost),
                None => withdrawn = stored.seq,
            }
        }
    }
}

/// Claims the shared QoS 2 deliveries in the session record that was just committed, and then [completes](persistence::complete)
/// the save. Returns false if the record has none.
pub(crate) fn start(connection: &Connection, conn: &Rc<Conn>) -> bool {
    let found = connection.with_client(|client| {
        let shares = client.shares.as_mut()?;
        let deliveries: Vec<(u16, SharedDelivery)> = client
            .save_state
            .waiting()?
            .iter()
            .filter_map(|after| match after {
                AfterSave::Deliver { delivery, id, .. } if delivery.qos == QoS::ExactlyOnce => {
                    Some((*id, delivery.share.as_deref()?.clone()))
                }
                _ => None,
            })
            .collect();
        deliveries.first()?;
        shares.claiming = deliveries.iter().map(|(id, _)| *id).collect();
        Some((
            deliveries,
            client.id.clone(),
            client.expiry_s > 0,
            client.account_streams.clone()?,
            connection.local.front.store()?,
        ))
    });
    let Some((deliveries, client_id, is_persistent, account_streams, store)) = found.flatten() else {
        return false;
    };
    let mut claims = JoinSet::new();
    for (id, shared_delivery) in deliveries {
        let claim = Claim::new(
            &shared_delivery.consumer,
            shared_delivery.seq,
            &client_id,
            id,
            false,
        );
        let own_store = Arc::clone(&store);
        let account_streams = Arc::clone(&account_streams);
        claims.spawn_on(
            async move {
                (
                    id,
                    shared_delivery,
                    claim.decide(&own_store, &account_streams).await,
                )
            },
            &store.runtime,
        );
    }
    spawn_then(
        &Arc::clone(&store),
        (connection, conn),
        claims.join_all(),
        move |open, decided| match open {
            Some((connection, conn)) => deliver(connection, conn, &decided),
            None => {
                for (_, shared_delivery, outcome) in decided {
                    store.runtime.spawn(abandon(
                        Arc::clone(&store),
                        Arc::clone(&account_streams),
                        shared_delivery,
                        outcome,
                        is_persistent,
                    ));
                }
            }
        },
    );
    true
}

fn deliver(connection: &Connection, conn: &Rc<Conn>, decided: &[(u16, SharedDelivery, ClaimOutcome)]) {
    for (lost, ..) in decided
        .iter()
        .filter(|(.., outcome)| *outcome == ClaimOutcome::Lost)
    {
        connection.with_client(|client| {
            client.outbox.in_flight.retain(|open| open.id != *lost);
            if let Some(waiting) = client.save_state.waiting() {
                waiting.retain(|after| !matches!(after, AfterSave::Deliver { id, .. } if id == lost));
            }
        });
        shared::acknowledge(connection, *lost);
    }
    connection.with_client(|client| client.shares.as_mut().map(|shares| shares.claiming.clear()));
    persistence::complete(connection, conn);
    outbox::pump(connection, conn);
}

/// Handles a claim whose connection closed before the message was sent. A persistent session keeps the message; a temporary one
/// returns it to the group.
async fn abandon(
    store: Arc<Store>,
    account_streams: Arc<AccountStreams>,
    shared_delivery: SharedDelivery,
    outcome: ClaimOutcome,
    is_persistent: bool,
) {
    if let (ClaimOutcome::Won(seq), false) = (outcome, is_persistent) {
        while store
            .try_remove(&account_streams.account.name, &MESSAGES, seq)
            .await
            .is_err_and(|error| is_transient(&error))
        {
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
    let kind = if is_persistent {
        AckKind::Ack
    } else {
        AckKind::Nak { delay_ns: 0 }
    };
    shared::send_ack(&store, &account_streams.messages, &shared_delivery, kind);
}

/// Removes the deliveries of a resumed session that another member has claimed.
///
/// A closing connection returns its unclaimed deliveries to the group and drops them from its last record. If that write followed a
/// claim made here, the message would belong to a session that no longer has it. So the record is first detached from that connection.
pub(crate) async fn resume(
    store: &Arc<Store>,
    account_streams: &Arc<AccountStreams>,
    client_id: &str,
    stored_session: &mut StoredSession,
) -> Result<(), Error> {
    if stored_session.record.attached_process != 0 && !stored_session.record.extension.claims.is_empty() {
        store
            .detach(account_streams, &session_subject(client_id), stored_session)
            .await?;
    }
    let mut claims = JoinSet::new();
    for (id, consumer) in &stored_session.record.extension.claims {
        if let Some(open) = stored_session.record.in_flight.iter().find(|open| open.id == *id) {
            let claim = Claim::new(consumer, open.seq & !SHARED_FLAG, client_id, *id, true);
            let id = *id;
            let store = Arc::clone(store);
            let account_streams = Arc::clone(account_streams);
            claims.spawn(async move { (id, claim.decide(&store, &account_streams).await) });
        }
    }
    let decided = claims.join_all().await;
    stored_session
        .record
        .in_flight
        .retain(|open| !decided.contains(&(open.id, ClaimOutcome::Lost)));
    Ok(())
}
