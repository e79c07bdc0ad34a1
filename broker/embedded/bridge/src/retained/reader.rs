//! The MQTT client of the [snapshot connection](super::remote), a second connection that reads the peer's retained messages.

use std::time::{Duration, Instant};

use rumqttc::v5::mqttbytes::QoS;
use tokio::time::timeout;

use super::QUIET_PERIOD;
use crate::connect::{STEP_TIMEOUT, with_timeout};
use crate::error::{BridgeError, Result};
use crate::link::Link;
use crate::wire::{Packet, Publish};

/// How long a peer that looks up retained messages in the background may keep sending them.
const MAX_LINGER: Duration = Duration::from_secs(60);
/// How long an idle snapshot connection stays open for further single-topic lookups.
const MAX_IDLE: Duration = Duration::from_secs(30);

/// Reads the retained messages of one subscription at a time.
pub(crate) struct RetainedReader {
    link: Link,
    /// The number of the ping that follows the SUBSCRIBE, and when it was answered.
    ping: u64,
    answered_at: Option<Instant>,
    is_subscribed: bool,
    last_value: Instant,
    /// Reading ends after this long without a retained message.
    linger: Duration,
}

impl RetainedReader {
    pub(super) fn new(link: Link) -> Self {
        Self {
            link,
            ping: 0,
            answered_at: None,
            is_subscribed: false,
            last_value: Instant::now(),
            linger: Duration::ZERO,
        }
    }

    /// Subscribes to `filters`. With `lingers`, reading also waits for late values, including those of earlier subscriptions.
    pub(super) fn subscribe(&mut self, filters: &[String], lingers: bool) {
        self.link.outbox.writer.subscribe_stored(filters);
        (self.ping, self.answered_at, self.is_subscribed) = (self.link.ping(), None, false);
        self.linger = if lingers { QUIET_PERIOD } else { Duration::ZERO };
    }

    pub(super) async fn unsubscribe(&mut self, filters: &[String]) -> Result<()> {
        self.link.outbox.writer.unsubscribe(filters.to_vec());
        with_timeout("UNSUBSCRIBE", self.link.outbox.send_all()).await
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.link.is_idle(MAX_IDLE)
    }

    /// Checks with a ping that the connection works, and closes it. Messages stay unacknowledged, because after a takeover they
    /// belong to the bridge's session.
    pub(super) async fn ping_and_close(mut self) -> Result<()> {
        self.link.ping();
        with_timeout("PINGREQ", async {
            self.link.outbox.send_all().await?;
            while !matches!(self.link.inbox.next().await?, Packet::PingResp) {}
            Ok(())
        })
        .await?;
        self.close().await;
        Ok(())
    }

    /// Sends DISCONNECT on a best-effort basis. The connection has no will, so a failure does no harm.
    pub(crate) async fn close(mut self) {
        self.link.outbox.writer.disconnect();
        let _ = timeout(QUIET_PERIOD, self.link.outbox.send_all()).await;
    }

    pub(super) async fn next(&mut self) -> Result<Option<Publish>> {
        loop {
            while let Some(packet) = self.link.inbox.try_next()? {
                match packet {
                    Packet::Publish(message) if message.qos != QoS::AtMostOnce => {
                        return Err(self.link.inbox.malformed("QoS above the subscription's"));
                    }
                    Packet::Publish(message) if message.retain && !message.payload.is_empty() => {
                        self.last_value = Instant::now();
                        return Ok(Some(message));
                    }
                    Packet::SubAck(_) => (self.is_subscribed, self.last_value) = (true, Instant::now()),
                    _ => {}
                }
            }
            if self.link.inbox.pongs >= self.ping {
                if self.is_subscribed && self.last_value.elapsed() >= self.linger {
                    return Ok(None);
                }
                let limit = if self.is_subscribed {
                    MAX_LINGER
                } else {
                    STEP_TIMEOUT
                };
                if self.answered_at.get_or_insert_with(Instant::now).elapsed() > limit {
                    return Err(BridgeError::Timeout("SUBSCRIBE"));
                }
            }
            self.link.check_keep_alive()?;
            with_timeout("SUBSCRIBE", self.link.outbox.send_all()).await?;
            timeout(QUIET_PERIOD, self.link.inbox.fill())
                .await
                .unwrap_or(Ok(()))?;
        }
    }
}
