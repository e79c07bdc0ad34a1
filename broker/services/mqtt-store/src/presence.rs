//! The heartbeats by which a process shows that its clients are connected. It writes them only to the accounts where it has some.

use std::sync::{Arc, Weak};

use mainstem_streams::StreamRef;
use mainstem_streams::command::Conditions;
use mainstem_streams::error::Error;

use crate::store::{AccountStreams, Store};

/// Subject prefix of heartbeats. It is under the sessions' prefix, but has one more token than any session's subject.
pub(crate) const HEARTBEAT_PREFIX: &str = "$MQTT.sess.node.";

/// Keeps this process's heartbeats going in one account. Hold it while a session record may be attached to the process.
#[derive(Clone, Default)]
pub struct Presence(Arc<()>);

impl Store {
    /// Starts the heartbeats, unless they are running. Until the first one, this process's clients count as disconnected.
    pub(crate) async fn presence(
        self: &Arc<Self>,
        account_streams: &Arc<AccountStreams>,
    ) -> Result<Presence, Error> {
        let mut running = account_streams.presence.lock().await;
        if let Some(presence) = &*running {
            return Ok(presence.clone());
        }
        self.write_first_heartbeat(&account_streams.sessions).await?;
        self.runtime.spawn(send_heartbeats(
            Arc::downgrade(self),
            Arc::downgrade(account_streams),
        ));
        Ok(running.insert(Presence::default()).clone())
    }

    /// Succeeds despite full storage, since session maintenance is what frees space.
    pub(crate) async fn write_first_heartbeat(&self, sessions: &StreamRef) -> Result<(), Error> {
        match self.write_heartbeat(sessions).await {
            Err(Error::AccountResourcesExceeded | Error::InsufficientResources) => Ok(()),
            written => written,
        }
    }

    pub(crate) async fn write_heartbeat(&self, sessions: &StreamRef) -> Result<(), Error> {
        let subject = format!("{HEARTBEAT_PREFIX}{:016x}", self.process_id);
        let alive = (&b""[..], &b""[..]);
        self.publish(sessions, subject.as_bytes(), alive, Conditions::default())
            .await
            .map(drop)
    }
}

/// Writes heartbeats until nobody holds the account's [`Presence`]. It is a separate task, so that slow maintenance cannot delay
/// them.
async fn send_heartbeats(store: Weak<Store>, account_streams: Weak<AccountStreams>) {
    while let Some(interval) = store.upgrade().map(|store| store.tick_interval()) {
        tokio::time::sleep(interval).await;
        let (Some(store), Some(account_streams)) = (store.upgrade(), account_streams.upgrade()) else {
            return;
        };
        let is_unused = |presence: &mut Presence| Arc::strong_count(&presence.0) == 1;
        if account_streams.presence.lock().await.take_if(is_unused).is_some() {
            return;
        }
        match store.write_heartbeat(&account_streams.sessions).await {
            // Only its successor reads a standalone node's heartbeat, and measures the age from its own start.
            Ok(()) if !store.streams.is_clustered() => return,
            Ok(()) => {}
            Err(error) => {
                let account = &*account_streams.account.name;
                tracing::debug!(account, "failed to store this node's MQTT heartbeat: {error}");
            }
        }
    }
}
