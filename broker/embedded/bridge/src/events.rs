//! Connection events for local subscribers.

use std::time::Duration;

use serde::Serialize;

use crate::bridge::Bridge;

/// Time limit for storing the retained state, so that subscribers get the event even if the store is unavailable.
const STORE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Event {
    Connected,
    Reconnected,
    ConnectionLost,
    /// This node's first attempt failed.
    ConnectFailed,
    GaveUp,
    Stopped,
}

impl Bridge {
    pub(crate) async fn publish_event(&self, event: Event, error: Option<&str>) {
        let config = &self.config;
        let topic = |leaf| {
            format!(
                "$SYS/broker/connection/{}/{leaf}",
                config.name.replace(['+', '#', '/'], "_")
            )
        };
        if event != Event::GaveUp {
            let state = if matches!(event, Event::Connected | Event::Reconnected) {
                b"1"
            } else {
                b"0"
            };
            let retaining = async {
                match self.store().await? {
                    Some(store) => store.retain(&topic("state"), state).await,
                    None => Ok(()),
                }
            };
            if let Ok(Err(error)) = tokio::time::timeout(STORE_TIMEOUT, retaining).await {
                tracing::debug!("bridge {}: failed to retain its state: {error}", config.name);
            }
            self.front
                .publish_event(&config.account, &topic("state"), state, true);
        }
        let body = serde_json::json!({"bridge": config.name, "address": config.address, "event": event, "error": error});
        self.front.publish_event(
            &config.account,
            &topic("event"),
            body.to_string().as_bytes(),
            false,
        );
    }
}
