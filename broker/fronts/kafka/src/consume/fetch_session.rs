//! Fetch sessions (KIP-227): requests and responses list only the partitions that have changed.
//!
//! Each connection owns at most one session. A client whose session is unknown starts a new session, and a client that is denied
//! a session continues with full fetch requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};

use foldhash::{HashMap, HashSet};
use mainstem_core::config::allowances::KAFKA_FETCH_SESSIONS;
use mainstem_core::limits::Limit;
use wire_kafka::ErrorCode;
use wire_kafka::messages::{FetchPartition, FetchRequest, FetchResponse, FetchedPartition, FetchedTopic};

/// Memory limit for one fetch session.
const MAX_SESSION_BYTES: usize = 4 << 20;

/// Session epochs of full fetch requests: the initial epoch starts a session, and the final epoch fetches without a session.
const INITIAL_EPOCH: i32 = 0;
const FINAL_EPOCH: i32 = -1;

/// A partition to fetch.
#[derive(Clone)]
pub(crate) struct Wanted {
    pub(crate) topic: Arc<str>,
    pub(crate) request: FetchPartition,
    /// The high watermark, last stable offset and log start that the client last got.
    sent: Option<[i64; 3]>,
}

/// State shared by all fetch sessions of a node.
#[derive(Default)]
pub(crate) struct FetchSessions {
    last_id: AtomicI32,
}

pub(crate) struct FetchSession {
    id: i32,
    next_epoch: i32,
    /// The session's partitions, in the order in which they are read.
    partitions: Vec<Wanted>,
    _charge: SessionCharge,
}

/// Bytes that count against [`KAFKA_FETCH_SESSIONS`] until this is dropped.
struct SessionCharge(usize);

impl Drop for SessionCharge {
    fn drop(&mut self) {
        KAFKA_FETCH_SESSIONS.record(self.0, 0);
    }
}

impl SessionCharge {
    fn new(partitions: &[Wanted]) -> Option<Self> {
        let size = |wanted: &Wanted| size_of::<Wanted>() + wanted.topic.len();
        let bytes = partitions.iter().map(size).sum();
        KAFKA_FETCH_SESSIONS.record(0, bytes);
        let charge = Self(bytes);
        if bytes > MAX_SESSION_BYTES || KAFKA_FETCH_SESSIONS.used() > KAFKA_FETCH_SESSIONS.limit() {
            Limit::KafkaFetchSessions
                .report("a consumer gets no fetch session, and continues with full requests");
            return None;
        }
        Some(charge)
    }
}

impl FetchSessions {
    fn next_id(&self) -> i32 {
        (self.last_id.fetch_add(1, Ordering::Relaxed).wrapping_add(1) & i32::MAX).max(1)
    }

    /// Builds the response from the results for `partitions`, and replaces the session.
    pub(crate) fn respond(
        &self,
        session: &mut Option<FetchSession>,
        request: &FetchRequest,
        partitions: Vec<Wanted>,
        results: Vec<FetchedPartition>,
    ) -> FetchResponse {
        let epoch = request.session_epoch;
        let mut response = FetchResponse::default();
        let mut idle = Vec::with_capacity(partitions.len());
        let mut served = Vec::new();
        for (mut wanted, result) in partitions.into_iter().zip(results) {
            let offsets = [result.high_watermark, result.last_stable, result.log_start];
            let has_records = !result.records.is_empty();
            if wanted.sent.replace(offsets) != Some(offsets) || has_records || !result.error.is_none() {
                match response
                    .topics
                    .last_mut()
                    .filter(|last| *last.name == *wanted.topic)
                {
                    Some(last) => last.partitions.push(result),
                    None => response.topics.push(FetchedTopic {
                        name: wanted.topic.to_string(),
                        partitions: vec![result],
                    }),
                }
            }
            if has_records { &mut served } else { &mut idle }.push(wanted);
        }
        // Partitions that returned records move to the end, so that they cannot starve the others.
        let mut partitions = idle;
        partitions.append(&mut served);
        if epoch == FINAL_EPOCH {
            session.take_if(|session| session.id == request.session_id);
            return response;
        }
        *session = None;
        let id = match epoch {
            INITIAL_EPOCH => self.next_id(),
            _ => request.session_id,
        };
        // A session is dropped when it has no partitions left.
        if let Some(charge) = SessionCharge::new(&partitions).filter(|_| !partitions.is_empty()) {
            response.session_id = id;
            *session = Some(FetchSession {
                id,
                next_epoch: epoch.checked_add(1).unwrap_or(1),
                partitions,
                _charge: charge,
            });
        }
        response
    }
}

/// Returns the distinct partitions to read for a request. Leaves the session unchanged, so the request can be restarted.
pub(crate) fn wanted(
    session: Option<&FetchSession>,
    request: &FetchRequest,
) -> Result<Vec<Wanted>, ErrorCode> {
    let known = match session.filter(|session| session.id == request.session_id) {
        _ if matches!(request.session_epoch, INITIAL_EPOCH | FINAL_EPOCH) => &[][..],
        Some(session) if session.next_epoch == request.session_epoch => &session.partitions,
        Some(_) => return Err(ErrorCode::INVALID_FETCH_SESSION_EPOCH),
        None => return Err(ErrorCode::FETCH_SESSION_ID_NOT_FOUND),
    };
    let mut named: HashMap<(&str, i32), &FetchPartition> = HashMap::default();
    for topic in &request.topics {
        for entry in &topic.partitions {
            named.entry((&topic.name, entry.partition)).or_insert(entry);
        }
    }
    let forgotten: HashSet<(&str, i32)> = request
        .forgotten
        .iter()
        .flat_map(|topic| {
            topic
                .partitions
                .iter()
                .map(|partition| (&*topic.name, *partition))
        })
        .collect();
    let mut partitions = Vec::with_capacity(known.len().max(named.len()));
    for wanted in known {
        let key = (&*wanted.topic, wanted.request.partition);
        let request = named.remove(&key).unwrap_or(&wanted.request).clone();
        if !forgotten.contains(&key) {
            partitions.push(Wanted {
                request,
                ..wanted.clone()
            });
        }
    }
    for topic in &request.topics {
        let name: Arc<str> = topic.name.as_str().into();
        for entry in &topic.partitions {
            if named.remove(&(&*topic.name, entry.partition)).is_some() {
                partitions.push(Wanted {
                    topic: Arc::clone(&name),
                    request: entry.clone(),
                    sent: None,
                });
            }
        }
    }
    Ok(partitions)
}

#[cfg(test)]
mod tests {
    use wire_kafka::messages::FetchTopic;

    use super::*;

    /// Starts a session with this many partitions.
    fn start(sessions: &FetchSessions, count: i32) -> (i32, Option<FetchSession>) {
        let entry = |partition| FetchPartition {
            partition,
            ..FetchPartition::default()
        };
        let request = FetchRequest {
            session_epoch: INITIAL_EPOCH,
            topics: vec![FetchTopic {
                name: "t".repeat(200),
                partitions: (0..count).map(entry).collect(),
            }],
            ..FetchRequest::default()
        };
        let mut session = None;
        let results = vec![FetchedPartition::default(); count as usize];
        let response = sessions.respond(&mut session, &request, wanted(None, &request).unwrap(), results);
        assert_eq!(response.topics[0].partitions.len(), count as usize);
        (response.session_id, session)
    }

    #[test]
    fn client_gets_no_session_beyond_the_memory_limits() {
        let sessions = FetchSessions::default();
        assert!(matches!(start(&sessions, 20_000), (0, None)));
        let started: Vec<_> = (0..25).map(|_| start(&sessions, 10_000)).collect();
        assert!(matches!(started[..], [(1.., Some(_)), .., (0, None)]));
        drop(started);
        assert_eq!(KAFKA_FETCH_SESSIONS.used(), 0);
    }
}
