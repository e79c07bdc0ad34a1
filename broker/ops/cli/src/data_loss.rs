//! Asks for confirmation before a change of settings that can delete messages.

use std::collections::BTreeMap;

use anyhow::Result;
use mainstem_declarations::data_loss::{Origin, REFUSAL, StreamUpdate, in_bucket_terms};

use crate::jetstream::STREAM_NOT_FOUND;
use crate::kv::BUCKET_STREAM_PREFIX;
use crate::response::none_if;
use crate::{Server, confirm};

/// Sends a request that the broker refuses if it can delete messages, and repeats it once the user has confirmed that.
/// `send` gets whether the broker must refuse it.
pub(crate) async fn send_guarded(force: bool, send: impl AsyncFn(bool) -> Result<()>) -> Result<()> {
    let Err(error) = send(!force).await else {
        return Ok(());
    };
    let message = error.to_string();
    let Some((_, causes)) = message.split_once(REFUSAL) else {
        return Err(error);
    };
    confirm_loss(causes)?;
    send(false).await
}

impl Server {
    /// Asks for confirmation if the update of a stream can delete messages.
    pub(crate) async fn confirm_stream_update(&self, name: &str, update: &StreamUpdate<'_>) -> Result<()> {
        let mut origins = BTreeMap::new();
        for name in update.changed_origins() {
            let info = self.unless_denied("STREAM.INFO.", self.stream_info(name)).await;
            if let Some(info) = none_if(STREAM_NOT_FOUND, info)? {
                let origin = Origin {
                    is_work_queue: info.config.retention == "workqueue",
                    retains_by_limits: info.config.retention == "limits",
                    is_empty: info.state.messages == 0,
                };
                origins.insert(name, origin);
            }
        }
        let causes = update.data_loss(&origins).join("; ");
        if causes.is_empty() {
            Ok(())
        } else if name.starts_with(BUCKET_STREAM_PREFIX) {
            confirm_loss(&in_bucket_terms(&causes))
        } else {
            confirm_loss(&causes)
        }
    }
}

fn confirm_loss(causes: &str) -> Result<()> {
    confirm(
        false,
        &format!("Make a change that can delete messages ({causes})"),
    )
}
