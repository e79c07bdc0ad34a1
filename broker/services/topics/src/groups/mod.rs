//! Consumer groups. The leader of an account's offsets stream coordinates all of its groups: it holds their members in memory,
//! and stores them in that stream for its successor.

mod assigned;
pub(crate) mod expiry;
mod group;
mod instances;
pub mod lag;
mod members;
pub(crate) mod offsets;
mod operate;
mod positions;
mod requests;
mod stored;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use foldhash::HashMap;
use mainstem_streams::command::StreamId;
use mainstem_streams::{Lead, StreamRef};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::OnceCell;
use wire_kafka::ErrorCode;

pub use self::group::Caller;
pub(crate) use self::group::Whom;
pub use self::instances::InstanceTable;
use self::members::Members;
use self::offsets::Offsets;
pub(crate) use self::positions::fail_rest;
use crate::error::of_coordinator;
use crate::service::Topics;

/// Group count per account at which unused groups start to be evicted from memory.
const MANY: usize = 1024;
/// Maximum members per group.
const MAX_MEMBERS: usize = 10_000;
/// Memory limit for the members of all of an account's groups.
const MAX_ACCOUNT_BYTES: usize = 128 << 20;
/// Estimated memory of a member or a group, besides what clients supply.
const OVERHEAD_BYTES: usize = 512;

/// The groups that this node coordinates, by account.
#[derive(Default)]
pub(crate) struct Coordinator(Mutex<HashMap<String, Account>>);

#[derive(Default)]
struct Account {
    /// The stream and leadership term for which the other fields are valid.
    term: Option<(StreamId, Lead)>,
    /// Set once the stored groups are in `groups`.
    loaded: Arc<OnceCell<()>>,
    /// The time of the last removal of expired rows, and the stream's last sequence then.
    cleaned: Option<(Instant, u64)>,
    groups: HashMap<String, Arc<Entry>>,
    /// The number of groups left after the last eviction.
    needed: usize,
    /// An upper estimate of the groups' memory, recounted when it reaches the limit.
    bytes: usize,
}

/// A group's state, valid for one leadership term of the offsets stream.
pub(crate) struct Entry {
    name: String,
    stream: StreamRef,
    lead: Lead,
    members: Mutex<Members>,
    /// Whether the stored membership is outdated. Held while it is written.
    is_unsaved: tokio::sync::Mutex<bool>,
    /// Whether the stored membership may be non-empty.
    is_stored: AtomicBool,
    /// The committed offsets, loaded on first use. The lock serializes commits.
    pub(crate) offsets: tokio::sync::Mutex<Option<Offsets>>,
}

impl Topics {
    /// An account's offsets stream, if this node leads it.
    pub(crate) fn coordinated(&self, account: &str) -> Result<(StreamRef, Lead), ErrorCode> {
        let stream = self
            .streams
            .find(account, offsets::STREAM)
            .map_err(|_| ErrorCode::NOT_COORDINATOR)?;
        let lead = self.streams.lead_of(&stream).ok_or(ErrorCode::NOT_COORDINATOR)?;
        Ok((stream, lead))
    }

    /// Confirms with a quorum that this node has been the coordinator throughout `lead`.
    pub(crate) async fn confirm_lead(&self, account: &str, lead: Lead) -> Result<(), ErrorCode> {
        self.streams
            .catch_up(account, offsets::STREAM)
            .await
            .map_err(|error| of_coordinator(&error))?;
        match self.coordinated(account)?.1 == lead {
            true => Ok(()),
            false => Err(ErrorCode::NOT_COORDINATOR),
        }
    }

    /// Loads an account's stored groups, once per leadership term.
    async fn load_groups(&self, account: &str) -> Result<(), ErrorCode> {
        let (stream, lead, loaded) = {
            let mut accounts = self.groups.lock();
            let (stream, lead) = self
                .coordinated(account)
                .inspect_err(|_| drop(accounts.remove(account)))?;
            let (of_account, term) = (
                accounts.entry(account.to_owned()).or_default(),
                Some((stream.id(), lead)),
            );
            if of_account.term != term {
                *of_account = Account {
                    term,
                    ..Account::default()
                };
            }
            (stream, lead, Arc::clone(&of_account.loaded))
        };
        let load = || {
            Box::pin(async {
                let groups = stored::load(self, account)
                    .await
                    .map_err(|error| of_coordinator(&error))?;
                let mut accounts = self.groups.lock();
                let of_account = accounts
                    .get_mut(account)
                    .filter(|now| Arc::ptr_eq(&now.loaded, &loaded));
                let of_account = of_account.ok_or(ErrorCode::NOT_COORDINATOR)?;
                for (name, members) in groups {
                    of_account.bytes += members.bytes();
                    of_account.insert(name, stream.clone(), lead, members);
                }
                Ok::<_, ErrorCode>(())
            })
        };
        loaded.get_or_try_init(load).await.copied()
    }

    /// Finds or creates a group that this node coordinates.
    pub(crate) async fn group(&self, account: &str, name: &str) -> Result<Arc<Entry>, ErrorCode> {
        self.load_groups(account).await?;
        if name.is_empty() {
            return Err(ErrorCode::INVALID_GROUP_ID);
        }
        let mut accounts = self.groups.lock();
        let (stream, lead) = self.coordinated(account)?;
        let of_account = accounts
            .get_mut(account)
            .filter(|of| of.term == Some((stream.id(), lead)) && of.loaded.initialized());
        let of_account = of_account.ok_or(ErrorCode::NOT_COORDINATOR)?;
        if let Some(entry) = of_account.groups.get(name) {
            return Ok(Arc::clone(entry));
        }
        if of_account.groups.len() >= MANY.max(2 * of_account.needed) {
            of_account.sweep(&stream, lead);
        }
        Ok(of_account.insert(name.to_owned(), stream, lead, Members::default()))
    }

    /// Accounts for memory that a request may add to a group.
    fn reserve(&self, entry: &Entry, bytes: usize) -> Result<(), ErrorCode> {
        let bytes = bytes + 2 * (entry.name.len() + OVERHEAD_BYTES);
        let mut accounts = self.groups.lock();
        let account = accounts
            .get_mut(&**entry.stream.account())
            .ok_or(ErrorCode::NOT_COORDINATOR)?;
        if account.bytes + bytes > MAX_ACCOUNT_BYTES {
            let (stream, lead) = self.coordinated(entry.stream.account())?;
            account.sweep(&stream, lead);
            account.bytes = account
                .groups
                .values()
                .map(|group| OVERHEAD_BYTES + 2 * group.name.len() + group.members().bytes())
                .sum();
        }
        if account.bytes + bytes > MAX_ACCOUNT_BYTES {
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
    pub(crate) fn active_groups(&self, account: &str) -> Vec<Arc<Entry>> {
        let mut accounts = self.groups.lock();
        let (Ok((stream, lead)), Some(of_account)) = (self.coordinated(account), accounts.get_mut(account))
        else {
            accounts.remove(account);
            return Vec::new();
        };
        of_account.sweep(&stream, lead);
        of_account
            .groups
            .values()
            .filter(|entry| entry.members().len() > 0)
            .cloned()
            .collect()
    }
}

impl Coordinator {
    fn lock(&self) -> MutexGuard<'_, HashMap<String, Account>> {
        self.0.lock()
    }
}

impl Account {
    fn insert(&mut self, name: String, stream: StreamRef, lead: Lead, members: Members) -> Arc<Entry> {
        let entry = Arc::new(Entry {
            name: name.clone(),
            stream,
            lead,
            is_unsaved: false.into(),
            is_stored: (members.len() > 0).into(),
            members: members.into(),
            offsets: None.into(),
        });
        self.groups.insert(name, Arc::clone(&entry));
        entry
    }

    /// Evicts idle groups that are not in use. Their offsets are reloaded on demand.
    fn sweep(&mut self, stream: &StreamRef, lead: Lead) {
        let is_needed = |entry: &Arc<Entry>| {
            !entry.members().is_idle()
                || Arc::strong_count(entry) > 1
                || entry.is_stored.load(Ordering::Relaxed)
        };
        self.groups
            .retain(|_, entry| entry.is_of(stream, lead) && is_needed(entry));
        self.needed = self.groups.len();
    }
}

impl Entry {
    /// Locks the membership, after expiring members that have timed out.
    pub(crate) fn members(&self) -> MutexGuard<'_, Members> {
        let mut members = self.members.lock();
        members.pass(Instant::now());
        members
    }

    fn is_of(&self, stream: &StreamRef, lead: Lead) -> bool {
        (self.stream.id(), self.lead) == (stream.id(), lead)
    }
}
