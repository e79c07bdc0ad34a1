//! The first topic levels that sessions subscribe to with QoS 1 or 2. Routing by first level keeps a million sessions from
//! becoming a million routes.

use std::time::Duration;

use mainstem_core::interest::{Trie, Value};
use mainstem_core::subject;
use tokio::time::Instant;

/// Catch-all for levels that do not start with `$`.
pub(super) const CATCH_ALL: &[u8] = b"*";
/// Catch-all for levels that start with `$`.
const SYSTEM_CATCH_ALL: &[u8] = b"$";
/// Levels beyond these limits fall back to a catch-all.
const MAX_LEVELS: usize = 10_000;
const MAX_LEVEL_BYTES: usize = 256;
/// How long an announced level is routed without a stored session or a live subscriber.
pub(super) const ANNOUNCEMENT_TTL: Duration = Duration::from_secs(600);

#[derive(Clone, Default)]
pub(super) struct Levels {
    trie: Trie<Level>,
    count: usize,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Level {
    /// Whether a stored session has subscribed to it since this node last read all sessions.
    pub(super) is_stored: bool,
    /// Set while the sessions are read again, until one of them has the level.
    pub(super) is_unconfirmed: bool,
    /// Expiry of its last announcement.
    pub(super) announced_until: Option<Instant>,
    /// The time at which this node saw an announcement being committed.
    pub(super) announcement_seen_at: Option<Instant>,
}

impl Value for Level {
    fn is_empty(&self) -> bool {
        !self.is_stored && self.announced_until.is_none()
    }
}

/// The first level, and the catch-all that covers it.
fn level_and_catch_all(subject: &[u8]) -> [&[u8]; 2] {
    let any = if subject.starts_with(b"$") {
        SYSTEM_CATCH_ALL
    } else {
        CATCH_ALL
    };
    [subject::tokens(subject).next().unwrap_or(any), any]
}

impl Levels {
    pub(super) const ALL: [&'static [u8]; 2] = [CATCH_ALL, SYSTEM_CATCH_ALL];

    /// Returns the key under which a filter is routed: its first level, or a catch-all if that is a wildcard or exceeds the
    /// limits.
    pub(super) fn key<'a>(&self, filter: &'a [u8]) -> &'a [u8] {
        let [level, any] = level_and_catch_all(filter);
        let fits = (1..=MAX_LEVEL_BYTES).contains(&level.len())
            && (self.count < MAX_LEVELS || !self.get(level).is_empty());
        if fits && level != b">" { level } else { any }
    }

    pub(super) fn get(&self, key: &[u8]) -> Level {
        self.trie.get(key).copied().unwrap_or_default()
    }

    pub(super) fn update(&mut self, key: &[u8], change: impl FnOnce(&mut Level)) {
        self.count += usize::from(self.get(key).is_empty());
        self.trie.update(key, change);
        self.count -= usize::from(self.get(key).is_empty());
    }

    /// Applies a change to each level that `is_wanted` selects.
    fn update_where(&mut self, is_wanted: impl Fn(&Level) -> bool, change: impl Fn(&mut Level)) {
        let before = self.trie.clone();
        before.for_each(&mut |key, level| {
            if is_wanted(level) {
                self.update(key, &change);
            }
        });
    }

    pub(super) fn unconfirm_stored(&mut self) {
        self.update_where(|level| level.is_stored, |level| level.is_unconfirmed = true);
    }

    pub(super) fn remove_unconfirmed(&mut self) {
        self.update_where(
            |level| level.is_unconfirmed,
            |level| (level.is_stored, level.is_unconfirmed) = (false, false),
        );
    }

    pub(super) fn stored_count(&self) -> usize {
        let mut count = 0;
        self.trie
            .for_each(&mut |_, level| count += usize::from(level.is_stored));
        count
    }

    /// The announced levels, and when their announcements expire.
    pub(super) fn announced(&self) -> Vec<(Box<[u8]>, Instant)> {
        let mut found = Vec::new();
        self.trie.for_each(&mut |key, level| {
            found.extend(level.announced_until.map(|until| (Box::<[u8]>::from(key), until)));
        });
        found
    }

    pub(super) fn may_match(&self, subject: &[u8], has_subscriber: impl Fn() -> bool) -> bool {
        let is_routed = |level: Level| {
            level.is_stored
                || level
                    .announced_until
                    .is_some_and(|until| Instant::now() < until || has_subscriber())
        };
        self.count > 0
            && level_and_catch_all(subject)
                .into_iter()
                .any(|key| is_routed(self.get(key)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(levels: &mut Levels, filter: &str) {
        levels.update(levels.key(filter.as_bytes()), |level| level.is_stored = true);
    }

    #[test]
    fn only_the_first_level_counts() {
        let levels = &mut Levels::default();
        store(levels, "a.>");
        store(levels, "b");
        for (subject, matches) in [("a", true), ("a.x.y", true), ("b.c", true), ("c", false)] {
            assert_eq!(
                levels.may_match(subject.as_bytes(), || true),
                matches,
                "{subject}"
            );
        }
        store(levels, ">");
        assert!(levels.may_match(b"c", || false) && !levels.may_match(b"$KV.c", || true));
    }

    #[test]
    fn too_many_levels_match_everything() {
        let levels = &mut Levels::default();
        (0..=MAX_LEVELS).for_each(|level| store(levels, &format!("{level}.x")));
        store(levels, "$KV.>");
        assert!(levels.may_match(b"other", || false) && levels.may_match(b"$KV.a", || false));
    }

    #[test]
    fn unconfirmed_levels_are_removed_and_make_room() {
        let levels = &mut Levels::default();
        (0..=MAX_LEVELS).for_each(|level| store(levels, &format!("{level}.x")));
        levels.unconfirm_stored();
        assert!(levels.may_match(b"8", || false));
        levels.update(b"7", |level| level.is_unconfirmed = false);
        levels.remove_unconfirmed();
        assert!(levels.may_match(b"7", || false) && !levels.may_match(b"8", || true));
        assert_eq!((levels.count, levels.key(b"new.x")), (1, &b"new"[..]));
    }

    #[test]
    fn an_expired_announcement_needs_a_live_subscriber() {
        let mut levels = Levels::default();
        levels.update(b"a", |level| level.announced_until = Some(Instant::now()));
        assert!(levels.may_match(b"a", || true) && !levels.may_match(b"a", || false));
    }
}
