//! A virtual host's default queue type. It is stored beside the account's policies, so every node has it.

use mainstem_core::auth::Principal;
use tokio::time::Instant;

use crate::arguments::{ArgumentError, Arguments, CLASSIC, QUEUE_TYPE, QUORUM, STREAM, Value};
use crate::lifetime::Lifetime;
use crate::policies::{POLICY_STREAM, PolicyError};
use crate::queues::{QueueDeclaration, Queues};
use crate::{delays, permissions};

/// The key in the metadata of the policy stream. No policy can have this name.
pub(crate) const DEFAULT_TYPE_KEY: &str = "mainstem.default_queue_type";

/// Validates the name of a queue type.
pub fn parse_queue_type(name: &str) -> Result<&'static str, PolicyError> {
    [CLASSIC, QUORUM, STREAM]
        .into_iter()
        .find(|known| *known == name)
        .ok_or_else(|| PolicyError::QueueType(name.into()))
}

impl Queues {
    /// An account's default queue type, from this node's metadata.
    pub fn default_queue_type(&self, account: &str) -> &'static str {
        let config = self
            .streams()
            .ok()
            .and_then(|streams| streams.config(account, POLICY_STREAM));
        config
            .and_then(|config| parse_queue_type(config.metadata.get(DEFAULT_TYPE_KEY)?).ok())
            .unwrap_or(CLASSIC)
    }

    /// Sets the type of the queues that are created without one from now on.
    #[crate::boxed]
    pub async fn set_default_queue_type(&self, principal: &Principal, name: &str) -> Result<(), PolicyError> {
        let account = &principal.account().name;
        let streams = self.streams()?;
        streams.cluster().refresh().await?;
        if parse_queue_type(name)? == self.default_queue_type(account) {
            return Ok(());
        }
        // The type decides which policies apply to a queue.
        permissions::change_policies(principal)?;
        let stream = self
            .store_in_policy_stream(account, DEFAULT_TYPE_KEY, name, None)
            .await?;
        streams.cluster().enforce(stream.id(), Instant::now()).await;
        Ok(())
    }

    /// The declared arguments, with the account's default type if it applies.
    ///
    /// # Errors
    /// An argument is invalid for the default type.
    pub fn typed_arguments(
        &self,
        account: &str,
        declaration: &QueueDeclaration,
    ) -> Result<Arguments, ArgumentError> {
        let declared = declaration.arguments.clone().unwrap_or_default();
        // As in RabbitMQ, exclusive, transient and auto-delete queues stay classic. So do those that the broker makes for itself.
        if declaration.lifetime != Lifetime::default()
            || !declaration.topics.is_empty()
            || delays::is_delay_queue_name(&declaration.name)
        {
            return Ok(declared);
        }
        // The first value of an argument wins, so a declared type overrides the default.
        let default = (QUEUE_TYPE, Value::Text(self.default_queue_type(account).into()));
        Arguments::new(
            declared
                .iter()
                .map(|(name, value)| (name, value.clone()))
                .chain([default]),
        )
    }
}
