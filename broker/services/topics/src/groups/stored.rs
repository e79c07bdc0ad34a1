//! Stored membership (format 5): the row `GROUP.members` beside a group's offsets.
//!
//! A member learns of a generation or an assignment only after it is stored, so the next coordinator accepts its commits.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use foldhash::HashMap;
use mainstem_rpc::Message as _;
use mainstem_rpc::topics::Membership;
use mainstem_streams::command::{Conditions, Publish};
use mainstem_streams::table::WriteCondition;
use mainstem_streams::{Error, WriteChain};
use wire_kafka::ErrorCode;

use super::assigned::AssignedGroup;
use super::group::Group;
use super::members::Members;
use super::share::ShareGroup;
use super::{GroupEntry, offsets};
use crate::error::{Refused, coordinator_code};
use crate::service::Topics;
use crate::settings::group::GroupSettings;

pub(super) const MEMBERSHIP_FILTER: &str = "*.members";
const MAX_ROW_BYTES: usize = 32 << 20;

pub(super) fn membership_subject(group: &str) -> String {
    format!("{}.members", offsets::name_token(group))
}

/// Loads the groups that have members or settings, and the share groups. Their session timeouts restart.
pub(super) async fn load(store: &Topics, account: &str) -> Result<HashMap<String, Members>, Error> {
    let session = Duration::from_millis(store.options.load().session_timeout_ms);
    let restore = |row: &[u8]| {
        let row = Membership::decode(row).ok()?;
        let now = Instant::now();
        let settings = GroupSettings::from(row.settings.unwrap_or_default());
        Some(Members {
            share: row
                .share
                .map(|share| ShareGroup::restore(share, now, settings.session_timeout())),
            settings,
            is_changed: false,
            classic: Group::restore(row.classic.unwrap_or_default(), now),
            assigned: AssignedGroup::restore(row.assigned.unwrap_or_default(), now, session)?,
        })
    };
    let mut groups = HashMap::default();
    let mut rows = offsets::TABLE
        .table(&store.streams, account)
        .scan(Some(MEMBERSHIP_FILTER));
    while let Some(row) = rows.next().await? {
        let group = offsets::group_of(&row.subject);
        match restore(&row.payload) {
            Some(members) if members.needs_row() => drop(groups.insert(group, members)),
            Some(_) => drop(groups.remove(&group)),
            None => tracing::warn!(
                account,
                group,
                "cannot decode stored group members; they will rejoin"
            ),
        }
    }
    Ok(groups)
}

impl Members {
    fn take_changed(&mut self) -> bool {
        let share = self.share.as_mut().map(|share| &mut share.is_changed);
        let flags = [
            &mut self.is_changed,
            &mut self.classic.is_changed,
            &mut self.assigned.is_changed,
        ];
        flags
            .into_iter()
            .chain(share)
            .fold(false, |any, flag| any | std::mem::take(flag))
    }

    /// The membership row, whose encoding is empty if there is nothing to restore.
    fn to_row(&self) -> Membership {
        Membership {
            classic: Some(self.classic.to_stored()).filter(|group| !group.members.is_empty()),
            assigned: self.is_server_assigned().then(|| self.assigned.to_stored()),
            share: self.share.as_ref().map(ShareGroup::to_stored),
            settings: (!self.settings.values.is_empty()).then(|| self.settings.clone().into()),
        }
    }
}

impl GroupEntry {
    /// Stores all changes made before this call. Concurrent callers share a write.
    pub(super) async fn save(&self, store: &Topics) -> Result<(), ErrorCode> {
        let mut is_unsaved = self.is_unsaved.lock().await;
        let is_retry = *is_unsaved;
        *is_unsaved |= self.members().take_changed();
        if !*is_unsaved {
            return Ok(());
        }
        match Box::pin(self.write(store)).await {
            Ok(()) => *is_unsaved = false,
            Err(error) => match coordinator_code(&error) {
                code @ (ErrorCode::NOT_COORDINATOR | ErrorCode::COORDINATOR_NOT_AVAILABLE) => {
                    return Err(code);
                }
                // A full disk or account must not keep consumers from reading.
                _ if is_retry => {}
                _ => tracing::warn!(group = self.name, %error, "cannot store group members; will retry"),
            },
        }
        Ok(())
    }

    /// Like [`save`](Self::save), for a change that must not be confirmed unless it is stored.
    pub(super) async fn save_or_fail(&self, store: &Topics) -> Result<(), Refused> {
        let mut is_unsaved = self.is_unsaved.lock().await;
        *is_unsaved |= self.members().take_changed();
        if *is_unsaved {
            let written = Box::pin(self.write(store)).await;
            written.map_err(|error| (coordinator_code(&error), error.to_string()))?;
            *is_unsaved = false;
        }
        Ok(())
    }

    /// Writes the membership row.
    async fn write(&self, store: &Topics) -> Result<(), Error> {
        let mut row = self.members().to_row();
        if row.encoded_len() > MAX_ROW_BYTES {
            tracing::warn!(
                group = self.name,
                "group is too large to store; its members will rejoin after a failover"
            );
            (row.classic, row.assigned) = (None, None);
            if let Some(share) = &mut row.share {
                share.members.clear();
            }
        }
        let value = row.encode_to_vec();
        let has_content = !value.is_empty();
        if self.is_stored.fetch_or(has_content, Ordering::Relaxed) || has_content {
            let key = membership_subject(&self.name);
            let chain = WriteChain::for_leadership(self.leadership);
            if !store.streams.publishing().is_chain_valid(&chain, &self.stream) {
                return Err(Error::NotAvailable);
            }
            // The chain fences a deposed coordinator, so the row needs no condition.
            let row = Publish {
                conditions: Conditions::default(),
                ..offsets::TABLE.row(&key, &value, WriteCondition::Row(0))
            };
            let stored = store.streams.publishing().store_next(&chain, &self.stream, &row);
            stored.await?;
            self.is_stored.store(has_content, Ordering::Relaxed);
        }
        Ok(())
    }
}
