//! Virtual hosts of a broker without users: accounts that an empty stream marks as open to every client.

use mainstem_core::auth::Principal;
use mainstem_core::reserved;
use mainstem_streams::Error;
use mainstem_streams::config::StreamConfig;

use crate::queues::Queues;

pub const VHOST_STREAM: &str = reserved::VHOST;
const MAX_ACCOUNTS: usize = 1_024;

#[derive(Debug, thiserror::Error)]
pub enum VhostError {
    #[error("invalid virtual host name: expected 1 to 255 bytes, no control characters and no leading $")]
    Name,
    #[error("too many virtual hosts: the limit is {MAX_ACCOUNTS}")]
    TooMany,
    #[error(transparent)]
    Streams(#[from] Error),
}

impl Queues {
    /// Creates a virtual host. Does nothing on a broker that requires authentication, where the configuration defines the
    /// accounts.
    #[crate::boxed]
    pub async fn create_vhost(&self, name: &str) -> Result<(), VhostError> {
        if self.suspensions.access.users().is_required() || self.vhost_principal(name).is_some() {
            return Ok(());
        }
        if !(1..=wire_amqp::MAX_SHORT_STRING_BYTES).contains(&name.len())
            || name.starts_with('$')
            || name.contains(char::is_control)
        {
            return Err(VhostError::Name);
        }
        let streams = self.streams()?;
        if streams.accounts().len() >= MAX_ACCOUNTS {
            return Err(VhostError::TooMany);
        }
        let config = StreamConfig {
            name: VHOST_STREAM.into(),
            subjects: vec!["$MAINSTEM.vhost".into()],
            max_msgs: 1,
            ..StreamConfig::default()
        };
        streams.get_or_create(name, &config).await?;
        Ok(())
    }

    /// An anonymous client's principal in a virtual host; `None` if the host does not exist or authentication is required.
    pub fn vhost_principal(&self, name: &str) -> Option<Principal> {
        self.streams().ok()?.config(name, VHOST_STREAM)?;
        self.suspensions
            .access
            .anonymous(self.suspensions.node.accounts.get_or_create(name))
    }
}
