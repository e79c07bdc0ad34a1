//! The snapshot connection: a short-lived second client that reads the peer's retained values at QoS 0. It does not identify as a
//! bridge, so only stored values have the retain flag, and they take no room in the queue of the bridge's session.

use std::time::{Duration, Instant};

use rumqttc::v5::mqttbytes::QoS;
use tokio::time::{sleep, timeout};

use super::{BATCH, SETTLE};
use crate::connect::{PATIENCE, PEER, connect_snapshot, in_time};
use crate::error::{BridgeError, Result};
use crate::flow::Item;
use crate::flow::suspects::RETEST;
use crate::link::Link;
use crate::relay::{Relay, Source};
use crate::topics::{Way, matches};
use crate::wire::{Packet, Publish};

/// Changed values held in memory. Further ones are read in another pass.
const MAX_CHANGED_BYTES: usize = 64 << 20;
/// Consecutive takeovers that suspend the snapshot connection. A single one may have been a link failure.
const MAX_TAKEOVERS: u8 = 2;
/// How long a clustered peer gets to close the bridge's connection after a takeover.
const TAKEOVER_DELAY: Duration = Duration::from_secs(1);
/// How long a peer that looks up retained messages in the background may keep sending them.
const MAX_LINGER: Duration = Duration::from_secs(60);

/// Failures of the snapshot connection, kept across reconnects.
#[derive(Debug, Default)]
pub(crate) struct SnapshotFailures {
    takeovers: u8,
    last_takeover: Option<Instant>,
    logged: Option<String>,
}

/// The result of one pass over the peer's values.
#[derive(Default)]
struct Pass {
    /// The filters that brought a value. Access rules may hide the values of the others from this client ID.
    visible: Vec<String>,
    changed: Vec<Item>,
    bytes: usize,
}

impl Relay<'_> {
    /// The filters to read. At QoS 0 a snapshot on the session endangers no acknowledged message.
    pub(super) fn snapshot_filters(&self) -> Vec<String> {
        let (bridge, granted) = (self.bridge, &self.memory.subscriptions.granted);
        if !bridge.config.snapshot_connection || self.store.is_none() {
            return Vec::new();
        }
        let filters = bridge.topics.filters(Way::In).into_iter();
        filters
            .filter(|(filter, qos)| *qos > 0 && granted.contains(filter) && bridge.topics.mirrors(filter))
            .map(|(filter, _)| filter)
            .collect()
    }

    /// Applies the peer's changed values. Returns the filters that were read; none if the snapshot connection failed.
    pub(super) async fn read_snapshot(&mut self) -> Result<Vec<String>> {
        let filters = self.snapshot_filters();
        if filters.is_empty() {
            return Ok(filters);
        }
        self.open_soon();
        loop {
            let pass = match self.read_pass(&filters).await {
                Err(BridgeError::Snapshot(cause)) => {
                    // If the whole link has failed, that is the error to report.
                    self.round_trip(Way::Out).await?;
                    self.log_snapshot_failure(cause);
                    return Ok(Vec::new());
                }
                pass => pass?,
            };
            self.memory.snapshot_failures.logged = None;
            if !pass.changed.is_empty() {
                // A change that is still queued in the session must arrive only that way.
                self.drain(Duration::MAX).await?;
            }
            for (index, item) in pass.changed.into_iter().enumerate() {
                self.forward(Way::In, item, Source::Snapshot);
                if (index + 1) % BATCH == 0 {
                    self.flush(Way::In).await?;
                }
            }
            if pass.bytes < MAX_CHANGED_BYTES {
                return Ok(pass.visible);
            }
        }
    }

    fn log_snapshot_failure(&mut self, cause: String) {
        let logged = &mut self.memory.snapshot_failures.logged;
        if logged.as_ref() != Some(&cause) {
            tracing::warn!(
                "bridge {}: the snapshot connection failed: {cause}; unchanged retained messages may be forwarded again. \
                 Allow client ID {:?} on the peer, or set snapshot_connection: false",
                self.bridge.config.name,
                self.bridge.snapshot_id()
            );
            *logged = Some(cause);
        }
    }

    async fn read_pass(&mut self, filters: &[String]) -> Result<Pass> {
        self.check_takeover().await?;
        let (link, _) = self.on_snapshot(connect_snapshot(self.bridge, true)).await?;
        let (mut reader, mut pass) = (Reader::new(link), Pass::default());
        let mut empty = filters.to_vec();
        for (index, filter) in filters.iter().enumerate() {
            reader.subscribe(filter, index + 1 == filters.len());
            while let Some(mut message) = self.on_snapshot(reader.next()).await? {
                let Ok(source) = String::from_utf8(message.topic.to_vec()) else {
                    continue;
                };
                pass.visible
                    .extend(empty.extract_if(.., |filter| matches(&source, filter)));
                if let Some((topic, true)) = self.bridge.topics.carry(Way::In, &source)
                    && self.memory.ledger.note_stored(&topic, &message.payload)
                    && pass.bytes < MAX_CHANGED_BYTES
                {
                    detach(&mut message);
                    pass.bytes += message.size() + size_of::<Item>();
                    pass.changed.push(Item::repair(message, source));
                }
            }
        }
        self.on_snapshot(disconnect(reader.link)).await?;
        Ok(pass)
    }

    /// Some peers derive the client ID from the user name, so a clean start would discard the bridge's session and its queue.
    /// This connects without one, and checks that the bridge's connection survives.
    async fn check_takeover(&mut self) -> Result<()> {
        let failures = &self.memory.snapshot_failures;
        if failures.takeovers >= MAX_TAKEOVERS
            && failures.last_takeover.is_some_and(|at| at.elapsed() < RETEST)
        {
            return Err(BridgeError::Snapshot(BridgeError::Takeover.to_string()));
        }
        let checked = async {
            let (link, welcome) = self.on_snapshot(connect_snapshot(self.bridge, false)).await?;
            if welcome.session_present {
                self.during(sleep(TAKEOVER_DELAY)).await?;
            }
            self.round_trip(Way::Out).await?;
            self.on_snapshot(disconnect(link)).await
        }
        .await;
        let failures = &mut self.memory.snapshot_failures;
        match checked {
            Err(BridgeError::Ended { side: PEER, .. }) => {
                failures.takeovers = failures.takeovers.saturating_add(1);
                failures.last_takeover = Some(Instant::now());
                Err(BridgeError::Takeover)
            }
            checked => checked.inspect(|()| failures.takeovers = 0),
        }
    }

    /// Relays during a step of the snapshot connection, whose errors become [`BridgeError::Snapshot`].
    async fn on_snapshot<T>(&mut self, step: impl Future<Output = Result<T>>) -> Result<T> {
        self.during(step)
            .await?
            .map_err(|error| BridgeError::Snapshot(error.to_string()))
    }
}

/// Copies a message out of the read buffer, which it would otherwise keep allocated.
fn detach(message: &mut Publish) {
    let correlation = message
        .properties
        .as_mut()
        .and_then(|all| all.correlation_data.as_mut());
    for bytes in [&mut message.topic, &mut message.payload]
        .into_iter()
        .chain(correlation)
    {
        *bytes = bytes.to_vec().into();
    }
}

async fn disconnect(mut link: Link) -> Result<()> {
    link.outbox.pen.disconnect();
    in_time("DISCONNECT", link.outbox.send_all()).await
}

/// Reads the retained messages of one subscription at a time.
struct Reader {
    link: Link,
    /// The ping that follows the SUBSCRIBE, and when it was answered.
    ping: u64,
    answered_at: Option<Instant>,
    is_subscribed: bool,
    last_value: Instant,
    /// The time without a value that ends the subscription's snapshot.
    linger: Duration,
}

impl Reader {
    fn new(link: Link) -> Self {
        Self {
            link,
            ping: 0,
            answered_at: None,
            is_subscribed: false,
            last_value: Instant::now(),
            linger: Duration::ZERO,
        }
    }

    /// After the last filter, it also waits for late values of the earlier ones.
    fn subscribe(&mut self, filter: &str, is_last: bool) {
        self.link.outbox.pen.subscribe_stored(filter);
        (self.ping, self.answered_at, self.is_subscribed) = (self.link.ping(), None, false);
        self.linger = if is_last { SETTLE } else { Duration::ZERO };
    }

    async fn next(&mut self) -> Result<Option<Publish>> {
        loop {
            while let Some(packet) = self.link.inbox.take()? {
                match packet {
                    Packet::Publish(message) if message.qos != QoS::AtMostOnce => {
                        return Err(self.link.inbox.malformed("QoS above the subscription's"));
                    }
                    Packet::Publish(message) if message.retain && !message.payload.is_empty() => {
                        self.last_value = Instant::now();
                        return Ok(Some(message));
                    }
                    Packet::Subscribed(_) => (self.is_subscribed, self.last_value) = (true, Instant::now()),
                    _ => {}
                }
            }
            if self.link.inbox.pongs >= self.ping {
                if self.is_subscribed && self.last_value.elapsed() >= self.linger {
                    return Ok(None);
                }
                let limit = if self.is_subscribed { MAX_LINGER } else { PATIENCE };
                if self.answered_at.get_or_insert_with(Instant::now).elapsed() > limit {
                    return Err(BridgeError::Late("SUBSCRIBE"));
                }
            }
            self.link.keep_alive()?;
            in_time("SUBSCRIBE", self.link.outbox.send_all()).await?;
            timeout(SETTLE, self.link.inbox.fill()).await.unwrap_or(Ok(()))?;
        }
    }
}
