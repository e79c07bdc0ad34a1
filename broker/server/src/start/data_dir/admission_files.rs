//! The rules for admitting peers that a node needs before its store is open. The file `cluster` holds the cluster ID as `[ID
//! u64][CRC32C u32]`, little-endian. The marker file `secret-required` shows that all members have presented the shared secret.

use std::fs;
use std::io;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::time::Duration;

use mainstem_transport::{AdmissionRules, ClusterId};
use tokio::sync::watch;

use super::identity;

const ID_FILE: &str = "cluster";
const SECRET_MARKER: &str = "secret-required";

/// Delay between attempts to save the rules, for example on a full disk.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// The part of the [`AdmissionRules`] that outlives a restart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::start) struct SavedRules {
    pub(in crate::start) cluster_id: Option<ClusterId>,
    pub(in crate::start) is_secret_required: bool,
}

impl SavedRules {
    /// Reads the rules. An unreadable ID counts as none: only the node's own cluster admits it then, and tells it the ID.
    pub(in crate::start) fn read(dir: &Path) -> Self {
        let number = fs::read(dir.join(ID_FILE))
            .ok()
            .and_then(|bytes| identity::decode_number(&bytes));
        Self {
            cluster_id: number.and_then(NonZeroU64::new).map(ClusterId),
            is_secret_required: dir.join(SECRET_MARKER).exists(),
        }
    }

    /// Writes the files that differ, so that an ordinary start changes none.
    pub(in crate::start) fn write(self, dir: &Path) -> io::Result<()> {
        let saved = Self::read(dir);
        if self.cluster_id != saved.cluster_id {
            match self.cluster_id {
                Some(id) => {
                    identity::write_atomically(&dir.join(ID_FILE), &identity::encode_number(id.0.get()))?
                }
                None => fs::remove_file(dir.join(ID_FILE))?,
            }
        }
        if self.is_secret_required && !saved.is_secret_required {
            identity::write_atomically(&dir.join(SECRET_MARKER), &[])?;
        } else if !self.is_secret_required && saved.is_secret_required {
            fs::remove_file(dir.join(SECRET_MARKER))?;
        }
        Ok(())
    }
}

/// Saves the rules now, and whenever they change.
pub(in crate::start) async fn save_on_change(
    dir: PathBuf,
    mut rules: watch::Receiver<AdmissionRules>,
    has_secret: bool,
) {
    loop {
        let current = {
            let rules = rules.borrow_and_update();
            SavedRules {
                cluster_id: rules.identity.cluster_id,
                is_secret_required: has_secret && !rules.is_secret_optional,
            }
        };
        let dir = dir.clone();
        #[allow(clippy::disallowed_methods, reason = "one at a time, and seldom")]
        let written = tokio::task::spawn_blocking(move || current.write(&dir)).await;
        if let Err(error) = written.unwrap_or_else(|panic| Err(io::Error::other(panic))) {
            tracing::warn!("cannot save the cluster ID and the state of the secret; will retry: {error}");
            tokio::time::sleep(RETRY_DELAY).await;
        } else if rules.changed().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_round_trip_and_a_damaged_id_counts_as_none() {
        let dir = tempfile::tempdir().unwrap();
        let rules = SavedRules {
            cluster_id: Some(ClusterId(NonZeroU64::MAX)),
            is_secret_required: true,
        };
        for written in [rules, SavedRules::default(), rules] {
            written.write(dir.path()).unwrap();
            assert_eq!(SavedRules::read(dir.path()), written);
        }
        fs::write(dir.path().join(ID_FILE), [7; 12]).unwrap();
        assert_eq!(SavedRules::read(dir.path()).cluster_id, None);
    }
}
