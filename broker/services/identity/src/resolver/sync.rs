//! Synchronizes account JWTs and deletions between nodes, over internal subjects of the system account.
//!
//! After a change, and when a link opens, a node offers its peers a digest of each bucket of its records. A peer answers with
//! its own digests, and both send their records in the buckets that differ. The node repeats this, ever more slowly, until all
//! peers agree with it; then nothing is sent.

use std::collections::HashSet;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use aws_lc_rs::digest::{SHA256, digest};
use nats_jwt::KeyKind;

use super::error::PeerRecordError;
use super::record::{Record, rank};
use super::store::Store;

pub(super) const PREFIX: &str = "$MAINSTEM.RESOLVER.";
/// The subject on which nodes offer their digests. Replies go to the sender's address plus one of the suffixes below.
pub(super) const OFFER: &str = "$MAINSTEM.RESOLVER.OFFER";
const ANSWER: &str = ".ANSWER";
const RECORDS: &str = ".RECORDS";
/// The suffix for a signed deletion request.
const DELETION: &str = ".SIGNED.DELETION";

const BUCKETS: usize = 256;
const DIGEST_BYTES: usize = 16;
/// The size at which a batch of account records for a peer is split into another message.
const RECORDS_BYTES: usize = 256 << 10;
/// The delay before first sending digests to peers, doubled for each retry. Peers usually get a pushed JWT directly by then.
const FIRST_DELAY: Duration = Duration::from_millis(50);
/// Maximum digest offers before a node gives up synchronizing, about 100 seconds after the first.
const MAX_OFFERS: u32 = 11;

/// A synchronization message to send to peers.
pub(super) struct Outgoing {
    pub(super) subject: String,
    pub(super) payload: Vec<u8>,
}

pub(super) struct Sync {
    /// The prefix of the subjects on which this node receives synchronization replies.
    pub(super) address: String,
    /// When to next send this node's digests to its peers, or `None` if no synchronization is in progress.
    pub(super) due: Option<Instant>,
    offers: u32,
    /// The addresses of the peers whose digests have matched this node's since the last [`restart`](Self::restart).
    agreeing: HashSet<String>,
}

impl Sync {
    pub(super) fn new() -> Self {
        Self {
            address: format!("{PREFIX}{:032x}", rand::random::<u128>()),
            due: None,
            offers: 0,
            agreeing: HashSet::new(),
        }
    }

    /// Starts a new round of digest offers, because the records or the peers have changed.
    pub(super) fn restart(&mut self) {
        self.due = Some(Instant::now() + FIRST_DELAY);
        self.offers = 0;
        self.agreeing.clear();
    }

    /// Whether all connected peers have the same account records as this node.
    pub(super) fn is_agreed(&self, store: &Store) -> bool {
        self.agreeing.len() >= store.node.connected_peers()
    }

    /// Returns the message that offers this node's digests to its peers, if one is due.
    pub(super) fn offer(&mut self, store: &Store) -> Option<Outgoing> {
        self.due.take_if(|due| *due <= Instant::now())?;
        if self.is_agreed(store) {
            return None;
        }
        if self.offers == MAX_OFFERS {
            store.counts.sync_failures.fetch_add(1, Ordering::Relaxed);
            tracing::warn!(
                "account resolver: some nodes do not have this node's account JWTs; check that all have the same operator and a \
                 full resolver"
            );
            return None;
        }
        self.offers += 1;
        self.due = Some(Instant::now() + FIRST_DELAY * 2u32.pow(self.offers - 1));
        Some(Outgoing {
            subject: OFFER.to_owned(),
            payload: digests(store),
        })
    }

    /// Handles a synchronization message from the address `peer`, and returns the replies.
    pub(super) fn receive(
        &mut self,
        store: &mut Store,
        subject: &str,
        peer: &str,
        body: &[u8],
    ) -> Vec<Outgoing> {
        if subject.ends_with(DELETION) {
            if let Err(reason) = store.keep_peer_deletion(&String::from_utf8_lossy(body)) {
                count_refusal(store, &reason);
            }
            return Vec::new();
        }
        if subject.ends_with(RECORDS) {
            for line in String::from_utf8_lossy(body).lines() {
                if let Err(reason) = adopt_line(store, line) {
                    count_refusal(store, &reason);
                }
            }
            return Vec::new();
        }
        let own = digests(store);
        if own == body {
            self.agreeing.insert(peer.to_owned());
        }
        let deletions = store.deletion_lines(|key| own.get(bucket(key)) != body.get(bucket(key)));
        let records = differing_records(store, &own, body);
        let mut outgoing = Vec::new();
        for (suffix, messages) in [(DELETION, deletions), (RECORDS, records)] {
            outgoing.extend(messages.into_iter().map(|message| Outgoing {
                subject: format!("{peer}{suffix}"),
                payload: message.into_bytes(),
            }));
        }
        if subject == OFFER {
            outgoing.push(Outgoing {
                subject: format!("{peer}{ANSWER}"),
                payload: own,
            });
        }
        outgoing
    }
}

fn count_refusal(store: &Store, reason: &dyn std::error::Error) {
    store.counts.refused.fetch_add(1, Ordering::Relaxed);
    tracing::debug!(
        "account resolver: ignored a peer's record: {}",
        reason.to_string().escape_debug()
    );
}

/// The byte range that the digest of an account's hash bucket has within the concatenated digests.
fn bucket(key: &str) -> std::ops::Range<usize> {
    let hash = (key.bytes()).fold(0usize, |hash, byte| {
        hash.wrapping_mul(31).wrapping_add(byte.into())
    });
    let start = hash % BUCKETS * DIGEST_BYTES;
    start..start + DIGEST_BYTES
}

pub(super) fn digests(store: &Store) -> Vec<u8> {
    let mut digests = vec![0; BUCKETS * DIGEST_BYTES];
    for (key, record) in &store.records {
        // The signature identifies a JWT, so the rest need not be hashed.
        let signature = record.text().rsplit('.').next().unwrap_or_default();
        let own = digest(
            &SHA256,
            format!("{key} {} {signature}", record.issued_at).as_bytes(),
        );
        let bytes = digests[bucket(key)].iter_mut().zip(own.as_ref());
        bytes.for_each(|(all, own)| *all ^= own);
    }
    digests
}

/// Encodes the records of the buckets that differ, each as a line `KEY IAT RECEIVED JWT`.
fn differing_records(store: &Store, own: &[u8], theirs: &[u8]) -> Vec<String> {
    let mut messages: Vec<String> = Vec::new();
    for (key, record) in &store.records {
        if own.get(bucket(key)) == theirs.get(bucket(key)) {
            continue;
        }
        let line = format!(
            "{key} {} {} {}\n",
            record.issued_at,
            record.received_ms,
            record.text()
        );
        match messages
            .last_mut()
            .filter(|message| message.len() < RECORDS_BYTES)
        {
            Some(message) => message.push_str(&line),
            None => messages.push(line),
        }
    }
    messages
}

fn adopt_line(store: &mut Store, line: &str) -> Result<(), PeerRecordError> {
    let fields: Vec<_> = line.split(' ').collect();
    let [key, issued_at, received_ms, text] = fields[..] else {
        return Err(PeerRecordError::Malformed);
    };
    let (Ok(issued_at), Ok(received_ms)) = (issued_at.parse(), received_ms.parse()) else {
        return Err(PeerRecordError::Malformed);
    };
    // Skip known and older records before the slow signature check. Most records of a bucket are known.
    let is_beaten = |own: &Record| {
        own.rank() >= rank(issued_at, received_ms, text) || (!text.is_empty() && own.text() == text)
    };
    if store.records.get(key).is_some_and(is_beaten) {
        return Ok(());
    }
    let jwt = (!text.is_empty()).then(|| store.access.users().verify_account(text));
    let jwt = jwt.transpose().map_err(|error| PeerRecordError::Jwt {
        key: key.to_owned(),
        error,
    })?;
    let is_consistent = (jwt.as_ref()).is_none_or(|jwt| jwt.subject == key && jwt.issued_at == issued_at);
    if !is_consistent || !KeyKind::Account.matches(key) {
        return Err(PeerRecordError::Malformed);
    }
    let record = Record {
        issued_at,
        received_ms,
        jwt,
    };
    store.adopt(key, record);
    Ok(())
}
