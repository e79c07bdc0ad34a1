//! Publishes wills. A will stays in its session's record until every destination has it or it is quarantined.

use std::time::Duration;

use mainstem_routing::{is_permanent, is_transient};
use mainstem_streams::command::Conditions;
use mainstem_streams::{Error, StoredMessage};
use tokio::time::{Instant, sleep};
use wire_mqtt::QoS;

use crate::publish;
use crate::record::Record;
use crate::store::{AccountStreams, RETAINED, SESSIONS, Store, session_client_id};
use crate::will::AuthorizedWill;

/// Time limit for retrying a full or unavailable destination. It is within the other destinations' default duplicate window.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The subject and sequence of the session record that holds a will.
type RecordRef<'a> = (&'a [u8], u64);

fn retained_subject(subject: &[u8]) -> String {
    format!("{}{}", RETAINED.prefix, String::from_utf8_lossy(subject))
}

impl Store {
    /// Publishes the will of a stored session, if its user is still authorized. Returns false if it must be retried.
    pub(crate) async fn publish_stored_will(
        &self,
        account_streams: &AccountStreams,
        session: &StoredMessage,
        record: &Record,
    ) -> bool {
        let client_id = session_client_id(&session.subject)
            .or_else(|| record.extension.client_id.as_deref().map(Into::into));
        let will = record.will.clone().and_then(|will| {
            will.authorize(
                &self.access,
                &account_streams.account,
                &record.user,
                client_id.as_deref(),
            )
        });
        let Some(will) = will else { return true };
        let record_ref = (&session.subject[..], session.seq);
        // After one conflict the checks are repeated but the write is unconditional: many wills may share a topic.
        for is_conditional in [true, false] {
            let last_seq = match self.seq_to_replace(account_streams, session, record).await {
                Ok(Some(seq)) => seq,
                Ok(None) => return true,
                Err(_) => return false,
            };
            if self.is_record_replaced(account_streams, record_ref).await != Ok(false) {
                return false;
            }
            let conditions = Conditions {
                expected_last_subject_seq: is_conditional.then_some(last_seq),
                ..Conditions::default()
            };
            match self
                .publish_will(account_streams, &will, record_ref, conditions)
                .await
            {
                Err(Error::WrongLastSequence { .. }) => {}
                result => return result.is_ok(),
            }
        }
        false
    }

    /// Returns the sequence of the retained message that a session's will would replace, or 0 if there is none. Returns `None`
    /// if the will is obsolete: a node failure or restart delayed it, and a client has retained a newer message since.
    pub(crate) async fn seq_to_replace(
        &self,
        account_streams: &AccountStreams,
        session: &StoredMessage,
        record: &Record,
    ) -> Result<Option<u64>, Error> {
        let Some(will) = record.will.as_ref().filter(|will| will.retain) else {
            return Ok(Some(0));
        };
        let Ok(Some(subject)) = will.subject(&account_streams.account) else {
            return Ok(Some(0));
        };
        let Some(value) = self
            .table(&account_streams.account.name, &RETAINED)
            .get(&retained_subject(&subject))
            .await?
        else {
            return Ok(Some(0));
        };
        let was_delayed =
            record.attached_process != 0 || record.conn != 0 || record.detached_ms < self.started_ms;
        let last_heartbeat_ns = account_streams
            .last_heartbeats
            .lock()
            .get(&record.attached_process)
            .copied();
        // A value written through the failed process predates the failure, whatever its timestamp.
        let is_newer = value.timestamp_ns > session.timestamp_ns.max(last_heartbeat_ns.unwrap_or(0))
            && publish::writer_process(&value.headers)
                .is_some_and(|process| process != record.attached_process);
        if was_delayed && is_newer {
            tracing::info!(
                "MQTT will to {:?} discarded: a newer value is retained",
                will.topic
            );
            return Ok(None);
        }
        Ok(Some(value.seq))
    }

    async fn is_record_replaced(
        &self,
        account_streams: &AccountStreams,
        (subject, seq): RecordRef<'_>,
    ) -> Result<bool, Error> {
        let row = self
            .table(&account_streams.account.name, &SESSIONS)
            .get(&String::from_utf8_lossy(subject))
            .await?;
        Ok(row.is_some_and(|row| row.seq > seq))
    }

    /// Publishes a will, or quarantines it. `conditions` apply to its retained value.
    ///
    /// # Errors
    /// [`Error::WrongLastSequence`]: the conditions do not hold, and nothing was published. Any other error requires a retry.
    #[crate::boxed]
    pub async fn publish_will<'a>(
        &self,
        account_streams: &'a AccountStreams,
        authorized: &AuthorizedWill,
        record_ref: RecordRef<'a>,
        conditions: Conditions<'a>,
    ) -> Result<(), Error> {
        let will = authorized.will();
        let deadline = Instant::now() + RETRY_TIMEOUT;
        // Any other node that publishes this will uses the same deduplication ID.
        let id = format!("mqtt-will/{}", record_ref.1);
        let message = authorized.message(id.as_bytes());
        // Retain first, so that a client that sees the will and then subscribes also gets the retained value.
        let mut retained = self.retain_will(account_streams, authorized, conditions).await;
        while retained.as_ref().is_err_and(is_transient) && Instant::now() < deadline {
            sleep(RETRY_DELAY).await;
            retained = self.retain_will(account_streams, authorized, conditions).await;
        }
        if let Err(Error::WrongLastSequence { .. }) = retained {
            return retained;
        }
        let mut publication = account_streams.routes.send(&message);
        let mut stored = match will.qos {
            QoS::AtMostOnce => Ok(()),
            _ => publication.stored().await,
        };
        publication.publish_live();
        while stored.as_ref().is_err_and(|error| !is_permanent(error)) && Instant::now() < deadline {
            sleep(RETRY_DELAY).await;
            match self.is_record_replaced(account_streams, record_ref).await {
                Ok(false) => stored = account_streams.routes.send(&message).stored().await,
                // The client has reconnected, and the will would now follow its newer messages.
                Ok(true) => break,
                Err(_) => {}
            }
        }
        let Err(error) = stored.and(retained) else {
            return Ok(());
        };
        publish::quarantine(
            &account_streams.routes,
            &session_client_id(record_ref.0).unwrap_or_default(),
            message,
            &error,
        )
        .await
    }

    async fn retain_will(
        &self,
        account_streams: &AccountStreams,
        authorized: &AuthorizedWill,
        conditions: Conditions<'_>,
    ) -> Result<(), Error> {
        let will = authorized.will();
        if will.retain {
            self.publish(
                &account_streams.retained,
                retained_subject(&authorized.subject).as_bytes(),
                (&will.headers, &will.payload),
                conditions,
            )
            .await?;
        }
        Ok(())
    }
}
