//! Commands that any node sends to a partition's leader, to delete or reconfigure its stream.

use std::hash::BuildHasher as _;

use foldhash::fast::FixedState;
use mainstem_record::{Reader, Truncated, Writer};
use mainstem_streams::config::StreamConfig;
use mainstem_streams::version::{self, PROPAGATING_KEY};
use mainstem_streams::{Error, LeaderLocation, StreamRef, Streams};
use tokio::sync::Mutex;
use wire_kafka::ErrorCode;

use crate::calls::{self, read_text};
use crate::error::{MODIFIED, Refused, refused};
use crate::service::Topics;
use crate::settings;
use crate::topic::{self, MARK_KEY, PARTITIONS_KEY};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PartitionCommand {
    Delete,
    ConfigChange(ConfigChange),
    /// Gives the partition the settings of partition 0. On partition 0 itself, removes [`PROPAGATING_KEY`]. Format 7.
    CopySettings,
    /// Runs an unconditional command if the stream has this version. Format 7.
    If {
        version: u64,
        command: Box<Self>,
    },
}

/// A change to a partition stream's configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ConfigChange {
    /// Resets all settings that are not listed to their defaults.
    pub(crate) replaces_all: bool,
    /// A value of `None` restores the default.
    pub(crate) settings: Vec<(String, Option<String>)>,
    /// The new, larger partition count; 0 leaves it unchanged.
    pub(crate) partitions: u32,
}

/// Striped locks that serialize changes to a stream, so that no update is lost.
pub(crate) struct StripedLock([Mutex<()>; 64]);

impl Default for StripedLock {
    fn default() -> Self {
        Self(std::array::from_fn(|_| Mutex::default()))
    }
}

impl StripedLock {
    fn lock_for(&self, stream: (&str, &str)) -> &Mutex<()> {
        let hash = FixedState::default().hash_one(stream);
        &self.0[hash as usize % self.0.len()]
    }
}

const DELETE_TAG: u8 = 0;
const CONFIG_CHANGE_TAG: u8 = 1;
const COPY_SETTINGS_TAG: u8 = 2;
const IF_TAG: u8 = 3;

/// Maximum attempts of a change that other updates keep overtaking.
const MAX_ATTEMPTS: usize = 32;

impl PartitionCommand {
    /// Runs the command on the stream's leader. The stream must belong to the topic incarnation `mark`.
    pub(crate) async fn send(
        &self,
        store: &Topics,
        stream: &StreamRef,
        mark: Option<&str>,
    ) -> Result<(), Refused> {
        let streams = &store.streams;
        let account = stream.account();
        let name = stream.name();
        match streams
            .cluster()
            .call_leader(stream, calls::command_request(account, name, mark, self))
            .await
        {
            Ok(Some(response)) => calls::decode_outcome(&response),
            Ok(None) => self.execute(store, (account, name), mark).await,
            // Deleting needs only the metadata group.
            Err(Error::NotAvailable)
                if streams.cluster().leader_location(stream) == LeaderLocation::Unknown
                    && *self.unconditional() == Self::Delete =>
            {
                self.execute(store, (account, name), mark).await
            }
            Err(error) => Err(refused(error)),
        }
    }

    /// Executes the command on this node, which leads the stream.
    pub(crate) async fn execute(
        &self,
        store: &Topics,
        stream: (&str, &str),
        mark: Option<&str>,
    ) -> Result<(), Refused> {
        let _guard = store.config_locks.lock_for(stream).lock().await;
        let (account, name) = stream;
        for _ in 0..MAX_ATTEMPTS {
            match self.execute_once(&store.streams, account, name, mark).await {
                // An update through the JetStream API came between the read and the write.
                Err((MODIFIED, _)) if !matches!(self, Self::If { .. }) => {}
                result => return result,
            }
        }
        Err(refused(Error::NotAvailable))
    }

    async fn execute_once(
        &self,
        streams: &Streams,
        account: &str,
        name: &str,
        mark: Option<&str>,
    ) -> Result<(), Refused> {
        streams.cluster().refresh().await.map_err(refused)?;
        let find = |name: &str| match streams.definition(account, name) {
            Some(stream) if topic::mark(&stream.config) == mark => Ok(stream),
            _ => Err(refused(Error::StreamNotFound)),
        };
        let stream = find(name)?;
        let current = version::stream(stream.id, &stream.config);
        let expected = match self {
            Self::If { version, .. } => Some(*version),
            _ => None,
        };
        version::check(expected, || current).map_err(refused)?;
        let changed = match self.unconditional() {
            Self::Delete => {
                return streams
                    .delete_stream_if(account, name, expected)
                    .await
                    .map_err(refused);
            }
            Self::ConfigChange(change) => {
                let mut changed = change.apply(&stream.config)?;
                if expected.is_some() && topic::partitions_of(&changed) > 1 {
                    changed.metadata.insert(PROPAGATING_KEY.into(), "true".into());
                }
                changed
            }
            Self::CopySettings => {
                let (topic, _) = topic::partition_of(name).unwrap_or_default();
                let mut changed =
                    settings::copied(&find(&topic::stream_of(&topic, 0))?.config, &stream.config);
                changed.metadata.remove(PROPAGATING_KEY);
                changed
            }
            Self::If { .. } => return Err(refused(Error::BadRequest)),
        };
        streams
            .update_stream_if(account, changed, current)
            .await
            .map_err(refused)
    }

    pub(crate) fn expecting(self, version: Option<u64>) -> Self {
        match version {
            Some(version) => Self::If {
                version,
                command: Box::new(self),
            },
            None => self,
        }
    }

    fn unconditional(&self) -> &Self {
        match self {
            Self::If { command, .. } => command,
            command => command,
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let change = match self {
            Self::Delete => return out.push(DELETE_TAG),
            Self::CopySettings => return out.push(COPY_SETTINGS_TAG),
            Self::If { version, command } => {
                out.push(IF_TAG);
                out.put_u64(*version);
                return command.encode(out);
            }
            Self::ConfigChange(change) => change,
        };
        out.push(CONFIG_CHANGE_TAG);
        out.push(change.replaces_all.into());
        out.put_varint(change.partitions.into());
        out.put_varint(change.settings.len() as u64);
        for (name, value) in &change.settings {
            out.put_bytes(name.as_bytes());
            out.push(value.is_some().into());
            out.put_bytes(value.as_deref().unwrap_or_default().as_bytes());
        }
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Self, Truncated> {
        match reader.u8()? {
            IF_TAG => {
                let version = reader.u64()?;
                Ok(Self::decode_unconditional(reader.u8()?, reader)?.expecting(Some(version)))
            }
            tag => Self::decode_unconditional(tag, reader),
        }
    }

    fn decode_unconditional(tag: u8, reader: &mut Reader<'_>) -> Result<Self, Truncated> {
        match tag {
            COPY_SETTINGS_TAG => return Ok(Self::CopySettings),
            DELETE_TAG => return Ok(Self::Delete),
            CONFIG_CHANGE_TAG => {}
            _ => return Err(Truncated),
        }
        let mut change = ConfigChange {
            replaces_all: reader.u8()? != 0,
            partitions: u32::try_from(reader.varint()?).map_err(|_| Truncated)?,
            settings: Vec::new(),
        };
        for _ in 0..reader.varint()? {
            let name = read_text(reader)?;
            let has_value = reader.u8()? != 0;
            let value = read_text(reader)?;
            change.settings.push((name, has_value.then_some(value)));
        }
        Ok(Self::ConfigChange(change))
    }
}

impl ConfigChange {
    /// Returns the configuration after the change.
    ///
    /// # Errors
    /// A setting or the partition count is invalid.
    pub(crate) fn apply(&self, config: &StreamConfig) -> Result<StreamConfig, Refused> {
        let mut config = config.clone();
        if self.replaces_all {
            settings::reset(&mut config);
        }
        for (name, value) in &self.settings {
            let applied = settings::apply(&mut config, name, value.as_deref());
            applied.map_err(|reason| (ErrorCode::INVALID_CONFIG, reason))?;
        }
        if config.metadata.contains_key(MARK_KEY) {
            // Reset the duplicate window, so that it is derived again from the retention time.
            config.duplicate_window_ns = 0;
        }
        if self.partitions > 0 {
            let before = topic::partitions_of(&config);
            if self.partitions <= before {
                let reason = format!("the topic has {before} partitions; the count can only be increased");
                return Err((ErrorCode::INVALID_PARTITIONS, reason));
            }
            let count = self.partitions.to_string().into();
            config.metadata.insert(PARTITIONS_KEY.into(), count);
        }
        Ok(config)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_round_trip() {
        let settings = [("a", None), ("b", Some("")), ("c", Some("1"))];
        let settings = settings.map(|(name, value)| (name.to_owned(), value.map(str::to_owned)));
        let change = ConfigChange {
            replaces_all: true,
            settings: settings.into(),
            partitions: 300,
        };
        for command in [
            PartitionCommand::Delete,
            PartitionCommand::CopySettings.expecting(Some(7)),
            PartitionCommand::ConfigChange(change),
        ] {
            let mut out = Vec::new();
            command.encode(&mut out);
            assert_eq!(PartitionCommand::decode(&mut Reader::new(&out)), Ok(command));
            assert!(PartitionCommand::decode(&mut Reader::new(&out[..out.len() - 1])).is_err());
        }
    }

    #[test]
    fn topics_only_get_more_partitions() {
        let change = |partitions| ConfigChange {
            partitions,
            ..ConfigChange::default()
        };
        let config = change(3).apply(&StreamConfig::default()).unwrap();
        assert_eq!(topic::partitions_of(&config), 3);
        assert!(change(3).apply(&config).is_err() && change(4).apply(&config).is_ok());
        let settings = ConfigChange {
            settings: vec![("retention.ms".into(), Some("500".into()))],
            ..ConfigChange::default()
        };
        let config = settings.apply(&config).unwrap();
        assert_eq!(
            (config.max_age_ns, topic::partitions_of(&config)),
            (500_000_000, 3)
        );
        let replacement = ConfigChange {
            replaces_all: true,
            ..ConfigChange::default()
        };
        let config = replacement.apply(&config).unwrap();
        assert_eq!((config.max_age_ns, topic::partitions_of(&config)), (0, 3));
    }
}
