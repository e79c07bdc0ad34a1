//! Refuses the stream settings that cannot work with tiered storage.

use crate::Streams;
use crate::config::StreamConfig;
use crate::error::Error;

impl Streams {
    /// Whether this node has a bucket for tiered storage.
    pub fn has_bucket(&self) -> bool {
        self.options.tier.is_some()
    }

    /// Checks the tiering settings of a new stream, or of an update from the configuration `before`. Without a bucket, these
    /// settings have no effect and are accepted. A topic whose conflicting settings were accepted without a bucket can still be
    /// updated.
    pub(crate) fn check_tiering(
        &self,
        account: &str,
        before: Option<&StreamConfig>,
        config: &StreamConfig,
    ) -> Result<(), Error> {
        let refuse = |reason: String| Err(Error::InvalidStream(reason.into()));
        if self.has_bucket()
            && let Some(setting) = config.exceeded_retention()
            && before.and_then(StreamConfig::exceeded_retention).is_none()
        {
            return refuse(format!("local.{setting} cannot exceed {setting}"));
        }
        let Some(setting) = config.tiering_conflict() else {
            return Ok(());
        };
        let was_tiered = before.is_some_and(StreamConfig::is_tiered);
        let had_conflict = before.is_some_and(|before| before.tiering_conflict().is_some());
        if self.has_bucket() && config.is_tiered() && !(was_tiered && had_conflict) {
            return refuse(format!(
                "tiered storage (remote.storage.enable) does not work with {setting}"
            ));
        }
        // An upload could commit between this check and the update, so tiering must already be off.
        let may_upload = self.has_bucket() && before.is_some_and(StreamConfig::uploads);
        if before.is_some() && !had_conflict && (may_upload || self.has_objects(account, &config.name)) {
            return refuse(format!(
                "tiered storage does not work with {setting}: first set remote.storage.enable=false, and then wait until \
                 the uploaded messages expire, or drop them with remote.log.delete.on.disable=true"
            ));
        }
        Ok(())
    }

    fn has_objects(&self, account: &str, stream: &str) -> bool {
        self.locate(account, stream).is_ok_and(|(record, replica)| {
            replica
                .machine
                .with(|view| view.stream(record.id).is_some_and(|stream| stream.has_objects()))
        })
    }
}
