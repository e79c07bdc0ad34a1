//! Ensures that a route change takes effect on all nodes, including unreachable ones.

use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use mainstem_core::reserved;
use tokio::time::{Instant, sleep, timeout_at};

use crate::Cluster;
use crate::command::StreamId;
use crate::error::Error;
use crate::meta::StreamRecord;
use crate::peers::{PeerRequest, PeerResponse};

/// How long a node may acknowledge publishes after it last asked for the current routes.
pub const ROUTE_LEASE: Duration = Duration::from_secs(3);
/// Allows for clocks that run at different rates.
const CLOCK_DRIFT_MARGIN: Duration = Duration::from_millis(200);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The streams whose messages define routes. Every acknowledgement in their account depends on them.
pub(crate) const ROUTE_STREAMS: [&str; 3] = [reserved::EXCHANGES, reserved::MQTT_SESSIONS, reserved::SCHEMAS];

impl<'a> Cluster<'a> {
    /// Notifies the other nodes of a stream's configuration and, if its subjects may be new, waits until they apply everywhere.
    /// An account without [`ROUTE_STREAMS`] skips that wait: only its JetStream publishes rely on a route lease, and those need
    /// their stream to be known anyway.
    pub(crate) async fn propagate_subjects(self, record: &StreamRecord, are_new: bool) {
        let since = Instant::now();
        self.streams.propagate(record.id).await;
        if are_new
            && record
                .config
                .subjects
                .iter()
                .any(|subject| !subject.starts_with('$'))
            && ROUTE_STREAMS
                .iter()
                .any(|name| self.streams.config(&record.account, name).is_some())
        {
            self.enforce(record.id, since).await;
        }
    }

    /// Waits until every node either knows what was committed before `since`, or has lost its [lease](ROUTE_LEASE). That covers
    /// the configurations of all streams, and the [routes stored in this one](crate::StreamEvents::catch_up).
    pub fn enforce(self, stream: StreamId, since: Instant) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let deadline = since + ROUTE_LEASE + CLOCK_DRIFT_MARGIN;
            if self.streams.is_clustered() && Instant::now() < deadline {
                let everywhere = async {
                    // This node first, which also brings its list of nodes up to date.
                    self.enforce_on(self.node_id(), stream).await;
                    let others = self.node_ids().into_iter().filter(|node| *node != self.node_id());
                    join_all(others.map(|node| self.enforce_on(node, stream))).await;
                };
                // At the deadline, all older leases have expired.
                let _ = timeout_at(deadline, everywhere).await;
            }
        })
    }

    async fn enforce_on(self, node: u64, stream: StreamId) {
        loop {
            let response = match self
                .streams
                .peers
                .as_ref()
                .filter(|peers| peers.node_id() != node)
            {
                Some(peers) => {
                    peers
                        .request(node, &PeerRequest::ConfirmStreams(vec![stream]))
                        .await
                }
                None => self.streams.confirm_recorded(&[stream]).await,
            };
            if matches!(response, PeerResponse::Done(_)) {
                return;
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Waits until the frontends have been notified of every change to the account's streams that was committed before the call.
    ///
    /// # Errors
    /// [`Error::NotAvailable`]: there is no quorum, or a stream's group is not known here yet.
    pub async fn refresh_account(self, account: &str) -> Result<(), Error> {
        self.barrier().await?;
        self.check_registered(account)
    }

    pub(super) fn check_registered(self, account: &str) -> Result<(), Error> {
        let deferred = self.streams.registry.deferred_streams().clone();
        let is_missing = |id| {
            self.streams
                .meta
                .with(|catalog| catalog.get(id))
                .is_some_and(|record| *record.account == *account)
        };
        if deferred.into_iter().any(is_missing) {
            Err(Error::NotAvailable)
        } else {
            Ok(())
        }
    }
}
