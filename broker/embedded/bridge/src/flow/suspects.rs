//! Identifies a poison message: one that makes a broker close the connection, which is the only way to refuse a message in MQTT
//! 3.1.1.
//!
//! Each close adds to the score of the in-flight messages. Messages that score repeatedly are sent alone, and only a message
//! that was sent alone can be declared poison. A late close scores little, because a failing network or a full broker looks the
//! same.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::wire::{Publish, digest};

const PROMPT_CLOSE_WINDOW: Duration = Duration::from_millis(900);
const PROMPT_CLOSE_SCORE: u8 = 4;
const ISOLATION_SCORE: u8 = 2 * PROMPT_CLOSE_SCORE;
/// The initial poison score of a message that has the last poison message's topic, or a payload at least as large.
const SIMILAR_SCORE: u8 = 3 * PROMPT_CLOSE_SCORE;
const POISON_SCORE: u8 = 5 * PROMPT_CLOSE_SCORE;
/// How long the bridge assumes that the peer still refuses something, such as retained messages or a filter, before trying it
/// again.
pub(crate) const RETEST_INTERVAL: Duration = Duration::from_secs(3_600);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SendDecision {
    Send,
    SendAlone,
    /// The last attempt, without the retain flag: the receiver may not support retained messages.
    SendAloneUnretained,
    Undeliverable,
}

#[derive(Debug, Default)]
pub(crate) struct PoisonSuspects {
    scores: HashMap<(u64, u64), u8>,
    last_poison_topic: Option<Bytes>,
    last_poison_size: Option<usize>,
    refused_retain: Option<Instant>,
    has_accepted_retained: bool,
}

impl PoisonSuspects {
    pub(crate) fn is_empty(&self) -> bool {
        self.scores.is_empty()
    }

    pub(crate) fn refuses_retain(&self) -> bool {
        self.refused_retain
            .is_some_and(|at| at.elapsed() < RETEST_INTERVAL)
    }

    fn score(&self, message: &Publish) -> u8 {
        let is_similar = self.last_poison_topic.as_ref() == Some(&message.topic)
            || self
                .last_poison_size
                .is_some_and(|size| message.payload.len() >= size);
        let own = if self.is_empty() {
            None
        } else {
            self.scores.get(&message_key(message))
        };
        own.copied()
            .unwrap_or(0)
            .max(if is_similar { SIMILAR_SCORE } else { 0 })
    }

    pub(crate) fn verdict(&self, message: &Publish) -> SendDecision {
        match self.score(message) {
            score if score < ISOLATION_SCORE => SendDecision::Send,
            score if score < POISON_SCORE => SendDecision::SendAlone,
            score
                if message.retain
                    && !self.has_accepted_retained
                    && score < POISON_SCORE + PROMPT_CLOSE_SCORE =>
            {
                SendDecision::SendAloneUnretained
            }
            _ => SendDecision::Undeliverable,
        }
    }

    /// Clears the poison score of a message that the receiver has acknowledged. Returns whether it was accepted only without its
    /// retain flag.
    pub(crate) fn on_acknowledged(&mut self, message: &Publish) -> bool {
        let was_unretained = self.verdict(message) == SendDecision::SendAloneUnretained;
        if was_unretained {
            tracing::warn!(
                "a bridge's peer closes the connection on retained messages; sending them without the retain flag"
            );
            self.refused_retain = Some(Instant::now());
        }
        self.has_accepted_retained |= message.retain && self.refused_retain.is_none();
        self.last_poison_topic.take_if(|topic| *topic == message.topic);
        self.last_poison_size
            .take_if(|size| message.payload.len() >= *size);
        if !self.is_empty() {
            self.scores.remove(&message_key(message));
        }
        was_unretained
    }

    pub(crate) fn mark_poison(&mut self, message: &Publish) {
        self.scores.remove(&message_key(message));
        self.last_poison_topic = Some(Bytes::copy_from_slice(&message.topic));
        self.last_poison_size = Some(message.payload.len());
    }

    /// Raises the poison score of each in-flight message after the receiver closed the connection. `after` is the time since the
    /// last publish. Returns whether that was within [`PROMPT_CLOSE_WINDOW`], which scores higher.
    pub(crate) fn suspect_in_flight<'a>(
        &mut self,
        in_flight: &[&Publish],
        unsent: impl Iterator<Item = &'a Publish>,
        after: Duration,
    ) -> bool {
        if in_flight.is_empty() {
            return false;
        }
        let points = if after < PROMPT_CLOSE_WINDOW {
            PROMPT_CLOSE_SCORE
        } else {
            1
        };
        let mut scores: HashMap<_, _> = unsent
            .map(message_key)
            .filter_map(|key| Some((key, *self.scores.get(&key)?)))
            .collect();
        scores.extend(
            in_flight
                .iter()
                .map(|message| (message_key(message), self.score(message).saturating_add(points))),
        );
        self.scores = scores;
        after < PROMPT_CLOSE_WINDOW
    }
}

fn message_key(message: &Publish) -> (u64, u64) {
    (digest(&message.topic), digest(&message.payload))
}
