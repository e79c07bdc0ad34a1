//! Consumer groups and share groups. The leader of an account's offsets stream coordinates all of its groups: it holds their members in memory,
//! and stores them in that stream for its successor.

mod admin;
mod assigned;
mod commits;
pub(crate) mod expiry;
pub(crate) mod fetch;
mod group;
mod instances;
pub mod lag;
pub mod member_list;
mod members;
mod new_topics;
pub(crate) mod offsets;
pub mod progress;
mod requests;
pub mod share;
pub(crate) mod spans;
mod stored;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use foldhash::HashMap;
use mainstem_core::limits::Limit;
use mainstem_streams::command::StreamId;
use mainstem_streams::{Leadership, StreamRef};
use parking_lot::{Mutex, MutexGuard};
use send_sync::SendSync;
use tokio::sync::OnceCell;
use wire_kafka::ErrorCode;

pub(crate) use self::commits::fail_remaining;
pub use self::group::Caller;
pub(crate) use self::group::MemberRef;
pub use self::instances::InstanceTable;
use self::members::Members;
use self::offsets::Offsets;
use crate::error::coordinator_code;
use crate::service::Topics;

/// Group count per account at which unused groups start to be evicted from memory.
const EVICTION_THRESHOLD: usize = 1024;
/// Maximum members per group.
const MAX_MEMBERS: usize = 10_000;
/// Memory limit for the members of all of an account's groups.
const MAX_ACCOUNT_BYTES: usize = 128 << 20;
/// Estimated memory of a member or a group, besides what clients supply.
const ENTRY_OVERHEAD_BYTES: usize = 512;

/// The groups that this node coordinates, by account.
#[derive(Default)]
pub(crate) struct Coordinator(Mutex<HashMap<String, AccountGroups>>);

#[derive(Default)]
struct AccountGroups {
    /// The stream and leadership term for which the other fields are valid.
    term: Option<(StreamId, Leadership)>,
    /// Set once the stored groups are in `groups`.
    loaded: Arc<OnceCell<()>>,
    /// When the last scan for unused rows began, or else this term's maintenance.
    last_cleanup: Option<Instant>,
    /// The stream's last sequence at that scan. `None` if the scan failed, or a partition has been deleted since.
    cleaned_seq: Option<u64>,
    groups: HashMap<String, Arc<GroupEntry>>,
    /// The number of groups left after the last eviction.
    count_after_eviction: usize,
    /// An upper estimate of the groups' memory, recounted when it reaches the limit.
    bytes: usize,
}

/// A group's state, valid for one leadership term of the offsets stream.
#[derive(SendSync)]
pub(crate) struct GroupEntry {
    name: String,
    stream: StreamRef,
    leadership: Leadership,
    members: Mutex<Members>,
    /// Whether the stored membership is outdated. The lock is held while the membership is written.
    is_unsaved: tokio::sync::Mutex<bool>,
    /// Whether the stored membership may be non-empty.
    is_stored: AtomicBool,
    /// The committed offsets, loaded on first use. The lock serializes commits, and the changes of a share group's
    /// settings and consumers.
    pub(crate) offsets: tokio::sync::Mutex<Option<Offsets>>,
}

impl Topics {
    /// An account's offsets stream, if this node leads it.
    pub(crate) fn coordinated_stream(&self, account: &str) -> Result<(StreamRef, Leadership), ErrorCode> {
        let stream = self
            .streams
            .find(account, offsets::STREAM)
            .map_err(|_| ErrorCode::NOT_COORDINATOR)?;
        let lead = self
            .streams
            .cluster()
            .leadership_of(&stream)
            .ok_or(ErrorCode::NOT_COORDINATOR)?;
        Ok((stream, lead))
    }

    /// Confirms with a quorum that this node has been the coordinator throughout `lead`.
    pub(crate) async fn confirm_leadership(&self, account: &str, lead: Leadership) -> Result<(), ErrorCode> {
        self.streams
            .reads()
            .catch_up(account, offsets::STREAM)
            .await
            .map_err(|error| coordinator_code(&error))?;
        if self.coordinated_stream(account)?.1 == lead {
            Ok(())
        } else {
            Err(ErrorCode::NOT_COORDINATOR)
        }
    }

    /// Loads an account's stored groups, once per leadership term.
    async fn load_groups(&self, account: &str) -> Result<(), ErrorCode> {
        let (stream, lead, loaded) = {
            let mut accounts = self.groups.lock();
            let (stream, lead) = self
                .coordinated_stream(account)
                .inspect_err(|_| drop(accounts.remove(account)))?;
            let account_groups = accounts.entry(account.to_owned()).or_default();
            let term = Some((stream.id(), lead));
            if account_groups.term != term {
                *account_groups = AccountGroups {
                    term,
                    ..AccountGroups::default()
                };
            }
            (stream, lead, Arc::clone(&account_groups.loaded))
        };
        let load = || {
            Box::pin(async {
                let groups = stored::load(self, account)
                    .await
                    .map_err(|error| coordinator_code(&error))?;
                let mut accounts = self.groups.lock();
                let account_groups = accounts
                    .get_mut(account)
                    .filter(|now| Arc::ptr_eq(&now.loaded, &loaded));
                let account_groups = account_groups.ok_or(ErrorCode::NOT_COORDINATOR)?;
                for (name, members) in groups {
                    account_groups.bytes += members.bytes();
                    account_groups.insert(name, stream.clone(), lead, members);
                }
                Ok::<_, ErrorCode>(())
            })
        };
        loaded.get_or_try_init(load).await.copied()
    }

    /// Finds or creates a group that this node coordinates.
    pub(crate) async fn group(&self, account: &str, name: &str) -> Result<Arc<GroupEntry>, ErrorCode> {
        self.load_groups(account).await?;
        if name.is_empty() {
            return Err(ErrorCode::INVALID_GROUP_ID);
        }
        let mut accounts = self.groups.lock();
        let (stream, lead) = self.coordinated_stream(account)?;
        let account_groups = accounts
            .get_mut(account)
            .filter(|state| state.term == Some((stream.id(), lead)) && state.loaded.initialized());
        let account_groups = account_groups.ok_or(ErrorCode::NOT_COORDINATOR)?;
        if let Some(entry) = account_groups.groups.get(name) {
            return Ok(Arc::clone(entry));
        }
        if account_groups.groups.len() >= EVICTION_THRESHOLD.max(2 * account_groups.count_after_eviction) {
            account_groups.evict_idle(&stream, lead);
        }
        Ok(account_groups.insert(name.to_owned(), stream, lead, Members::default()))
    }

    /// Accounts for memory that a request may add to a group.
    fn reserve_group_memory(&self, entry: &GroupEntry, bytes: usize) -> Result<(), ErrorCode> {
        let bytes = bytes + 2 * (entry.name.len() + ENTRY_OVERHEAD_BYTES);
        let mut accounts = self.groups.lock();
        let account = accounts
            .get_mut(&**entry.stream.account())
            .ok_or(ErrorCode::NOT_COORDINATOR)?;
        if account.bytes + bytes > MAX_ACCOUNT_BYTES {
            let (stream, lead) = self.coordinated_stream(entry.stream.account())?;
            account.evict_idle(&stream, lead);
            account.bytes = account
                .groups
                .values()
                .map(|group| ENTRY_OVERHEAD_BYTES + 2 * group.name.len() + group.members().bytes())
                .sum();
        }
        if account.bytes + bytes > MAX_ACCOUNT_BYTES {
            Limit::KafkaGroupMemory.report_in(entry.stream.account(), "refused a group member");
            return Err(ErrorCode::GROUP_MAX_SIZE_REACHED);
        }
        account.bytes += bytes;
        Ok(())
    }

    /// The member count of each non-empty group that this node coordinates.
    pub fn group_sizes(&self) -> Vec<usize> {
        let accounts = self.streams.accounts();
        accounts
            .iter()
            .flat_map(|account| self.active_groups(account))
            .map(|group| group.members().len())
            .collect()
    }

    /// The groups of an account that this node coordinates, and that have members.
    pub(crate) fn active_groups(&self, account: &str) -> Vec<Arc<GroupEntry>> {
        let mut groups = self.loaded_groups(account);
        groups.retain(|entry| entry.members().len() > 0);
        groups
    }

    /// The groups of an account that exist even without committed offsets: those with members, and share groups.
    fn listed_groups(&self, account: &str) -> Vec<Arc<GroupEntry>> {
        let mut groups = self.loaded_groups(account);
        groups.retain(|entry| entry.members().is_listed());
        groups
    }

    /// The groups of an account that this node coordinates and has in memory.
    fn loaded_groups(&self, account: &str) -> Vec<Arc<GroupEntry>> {
        let mut accounts = self.groups.lock();
        let (Ok((stream, lead)), Some(account_groups)) =
            (self.coordinated_stream(account), accounts.get_mut(account))
        else {
            accounts.remove(account);
            return Vec::new();
        };
        account_groups.evict_idle(&stream, lead);
        account_groups.groups.values().cloned().collect()
    }
}

impl Coordinator {
    fn lock(&self) -> MutexGuard<'_, HashMap<String, AccountGroups>> {
        self.0.lock()
    }
}

impl AccountGroups {
    fn insert(
        &mut self,
        name: String,
        stream: StreamRef,
        lead: Leadership,
        members: Members,
    ) -> Arc<GroupEntry> {
        let entry = Arc::new(GroupEntry {
            name: name.clone(),
            stream,
            leadership: lead,
            is_unsaved: false.into(),
            is_stored: members.needs_row().into(),
            members: members.into(),
            offsets: None.into(),
        });
        self.groups.insert(name, Arc::clone(&entry));
        entry
    }

    /// Evicts idle groups that are not in use. Their offsets are reloaded on demand.
    fn evict_idle(&mut self, stream: &StreamRef, lead: Leadership) {
        let is_needed = |entry: &Arc<GroupEntry>| {
            !entry.members().is_idle()
                || Arc::strong_count(entry) > 1
                || entry.is_stored.load(Ordering::Relaxed)
        };
        self.groups
            .retain(|_, entry| entry.is_in_term(stream, lead) && is_needed(entry));
        self.count_after_eviction = self.groups.len();
    }
}

impl GroupEntry {
    /// Locks the membership, after expiring members that have timed out.
    pub(crate) fn members(&self) -> MutexGuard<'_, Members> {
        let mut members = self.members.lock();
        members.expire_members(Instant::now());
        members
    }

    fn is_in_term(&self, stream: &StreamRef, leadership: Leadership) -> bool {
        (self.stream.id(), self.leadership) == (stream.id(), leadership)
    }
}
