//! Captures messages for live views. Each view has a tap on every node, which copies the messages published there into a
//! bounded buffer.
//!
//! A tap is not a subscriber. It does not count as a recipient, keeps no consumer active, and sends nothing to other nodes.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use arc_swap::ArcSwap;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use front_http_common::Api;
use mainstem_auth::{Actor, Denied};
use mainstem_core::account::Account;
use mainstem_core::auth::Principal;
use mainstem_core::{ImportContext, Run, Source, Tap, TapId};
use mainstem_streams::TrustedClock;
use parking_lot::Mutex;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tokio::time::{Instant, sleep_until};

use super::Selection;
use crate::calls::NodeCall;
use crate::{Kind, Result, Service};

const MAX_VIEWS: usize = 32;
const MAX_VIEWS_PER_ACCOUNT: usize = 8;
/// Maximum messages that a live view buffers between two polls. Further messages are counted as skipped.
const MAX_BUFFERED_MESSAGES: usize = 200;
const MAX_BUFFERED_BYTES: usize = 1 << 20;
/// Maximum captured size of a payload or a header block. A longer payload is truncated, and longer headers are omitted.
pub(super) const MAX_PART_BYTES: usize = 64 << 10;
/// A node stops capturing messages for a live view that is not polled for this long, as when the viewer's node has stopped.
const LEASE: Duration = Duration::from_secs(10);

/// This node's running message captures, by live view ID.
#[derive(Default)]
pub(crate) struct Captures(Arc<Mutex<HashMap<u64, Capture>>>);

struct Capture {
    account: Arc<Account>,
    taps: Vec<TapId>,
    buffer: Arc<Buffer>,
    expires: Instant,
}

impl Drop for Capture {
    fn drop(&mut self) {
        self.taps.iter().for_each(|tap| self.account.remove_tap(tap));
    }
}

#[derive(Default)]
struct BufferedMessages {
    messages: Vec<Captured>,
    bytes: usize,
}

struct Buffer {
    clock: Arc<TrustedClock>,
    selection: Selection,
    principal: ArcSwap<Principal>,
    /// The messages captured since the live view was last polled.
    messages: Mutex<BufferedMessages>,
    /// Set while the buffer is full, so that publishers need not take its lock.
    is_full: AtomicBool,
    skipped: AtomicU64,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct Captured {
    pub(super) time_ns: u64,
    pub(super) subject: Binary,
    pub(super) reply: Binary,
    /// The message's headers, or `None` if they exceed [`MAX_PART_BYTES`].
    pub(super) headers: Option<Binary>,
    pub(super) payload: Binary,
    /// The payload's size in bytes before truncation.
    pub(super) size: usize,
}

/// Bytes that are base64 in JSON.
pub(super) struct Binary(pub(super) Vec<u8>);

impl Serialize for Binary {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&BASE64_STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Binary {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = BASE64_STANDARD.decode(String::deserialize(deserializer)?);
        bytes.map(Self).map_err(serde::de::Error::custom)
    }
}

impl Buffer {
    /// Copies messages from `run` until the buffer is full, and returns how many were copied.
    fn copy(&self, run: &Run<'_>) -> usize {
        let BufferedMessages { messages, bytes } = &mut *self.messages.lock();
        let time_ns = self.clock.wall_ns();
        for (index, entry) in run.entries.iter().enumerate() {
            if messages.len() >= MAX_BUFFERED_MESSAGES || *bytes >= MAX_BUFFERED_BYTES {
                self.is_full.store(true, Relaxed);
                return index;
            }
            let (headers, payload) = run.body(entry).split_at(entry.header_len as usize);
            let headers = Some(headers).filter(|headers| headers.len() <= MAX_PART_BYTES);
            let kept = &payload[..payload.len().min(MAX_PART_BYTES)];
            let reply = run.reply(entry);
            *bytes += run.subject.len() + reply.len() + headers.map_or(0, <[u8]>::len) + kept.len();
            messages.push(Captured {
                time_ns,
                subject: Binary(run.subject.to_vec()),
                reply: Binary(reply.to_vec()),
                headers: headers.map(|headers| Binary(headers.to_vec())),
                payload: Binary(kept.to_vec()),
                size: payload.len(),
            });
        }
        run.entries.len()
    }

    fn drain(&self, is_new: bool) -> Collected {
        let mut messages = self.messages.lock();
        self.is_full.store(false, Relaxed);
        Collected {
            messages: std::mem::take(&mut *messages).messages,
            skipped: self.skipped.swap(0, Relaxed),
            is_new,
        }
    }
}

impl Tap for Buffer {
    fn take(&self, source: Source, _: Option<&ImportContext<'_>>, run: &Run<'_>) {
        // Skip messages from other nodes, because each node captures its own.
        if source.node != 0 || !self.selection.shows(&self.principal.load(), run.subject) {
            return;
        }
        let copied = if self.is_full.load(Relaxed) {
            0
        } else {
            self.copy(run)
        };
        self.skipped
            .fetch_add((run.entries.len() - copied) as u64, Relaxed);
    }

    fn responds(&self, _: &Run<'_>) -> bool {
        false
    }

    fn is_observer(&self) -> bool {
        true
    }
}

/// Inter-node call that drains a live view's buffer and renews its lease. The first call starts capturing messages.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct CollectLive {
    pub(super) view: u64,
    pub(super) account: String,
    pub(super) selection: Selection,
    /// The viewer's serialized identity and login account, if its permissions are restricted. Messages that the viewer may not
    /// see are neither buffered nor counted.
    pub(super) restricted: Option<(String, String)>,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct Collected {
    pub(super) messages: Vec<Captured>,
    pub(super) skipped: u64,
    /// Whether this call started the capture, so that earlier messages were not captured.
    pub(super) is_new: bool,
}

impl CollectLive {
    fn principal(&self, service: &Service, account: &Arc<Account>) -> Result<Principal, Denied> {
        let Some((owner, own_account)) = &self.restricted else {
            return Ok(Principal::service("live view", Arc::clone(account), None));
        };
        let accounts = &service.node.accounts;
        let login = service
            .access
            .owner_principal(owner, &accounts.get_or_create(own_account), None)
            .ok_or_else(|| Denied("the user is unknown".to_owned()))?;
        let actor = Actor::new(&service.access, login, Api::Console.section(), None)?;
        Ok(actor.in_account(accounts, &account.name)?.principal().clone())
    }
}

impl NodeCall for CollectLive {
    const NAME: &'static str = "live.collect";
    type Reply = Collected;

    async fn run(self, service: &Service) -> Result<Collected> {
        let account = service.node.accounts.get_or_create(&self.account);
        let principal = Arc::new(self.principal(service, &account)?);
        let expires = Instant::now() + LEASE;
        let mut captures = service.captures.0.lock();
        // If the view already has a capture, renew its lease and return its messages.
        if let Some(capture) = captures.get_mut(&self.view) {
            capture.expires = expires;
            capture.buffer.principal.store(principal);
            return Ok(capture.buffer.drain(false));
        }
        // Start a new capture, within the limits on open views.
        let in_account = captures
            .values()
            .filter(|capture| capture.account.id == account.id);
        if captures.len() >= MAX_VIEWS || in_account.count() >= MAX_VIEWS_PER_ACCOUNT {
            return Err(Kind::Limit.with(format!(
                "too many live views are open: at most {MAX_VIEWS_PER_ACCOUNT} per account, and {MAX_VIEWS} in all"
            )));
        }
        let buffer = Arc::new(Buffer {
            clock: Arc::clone(&service.clock),
            selection: self.selection,
            principal: ArcSwap::new(principal),
            messages: Mutex::default(),
            is_full: AtomicBool::new(false),
            skipped: AtomicU64::new(0),
        });
        let tap: Arc<dyn Tap> = Arc::<Buffer>::clone(&buffer);
        let filters = buffer.selection.filters.iter();
        let taps = filters
            .filter_map(|filter| account.add_tap(filter.as_bytes(), Arc::clone(&tap)))
            .collect();
        let collected = buffer.drain(true);
        let capture = Capture {
            account,
            taps,
            buffer,
            expires,
        };
        captures.insert(self.view, capture);
        tokio::spawn(expire(Arc::clone(&service.captures.0), self.view, expires));
        Ok(collected)
    }
}

async fn expire(captures: Arc<Mutex<HashMap<u64, Capture>>>, view: u64, mut expires: Instant) {
    loop {
        sleep_until(expires).await;
        let mut captures = captures.lock();
        match captures.get(&view).filter(|capture| capture.expires > expires) {
            Some(renewed) => expires = renewed.expires,
            None => return drop(captures.remove(&view)),
        }
    }
}

#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct EndLive {
    pub(super) view: u64,
}

impl NodeCall for EndLive {
    const NAME: &'static str = "live.end";
    type Reply = ();

    async fn run(self, service: &Service) -> Result<()> {
        service.captures.0.lock().remove(&self.view);
        Ok(())
    }
}
