//! Joins the history samples that a stream's successive leaders have recorded into one timeline.

use std::ops::Range;

use super::calls::Changes;
use super::recorder::Level;

/// The history of one stream, or of one group's offset in it, with a value for each time slot of a window.
pub(super) struct Timeline {
    /// The position and message count at the end of each slot, or `None` where they are unknown.
    pub(super) levels: Vec<Option<Level>>,
    pub(super) added: Vec<f64>,
    pub(super) taken: Vec<f64>,
    /// The time slot of the stream's first message or the group's first commit, if any node recorded it.
    pub(super) began: Option<i64>,
}

impl Timeline {
    pub(super) fn new(len: usize, mut changes: Changes) -> Self {
        changes.sort_by_key(|(slots, change)| (slots.end, slots.start, change.since));
        // Skip the samples before the last one that starts at position 0: they belong to a deleted group of the same name.
        let fresh = changes
            .iter()
            .rposition(|(_, change)| change.before.position == 0);
        let mut timeline = Self {
            levels: vec![None; len],
            added: vec![0.0; len],
            taken: vec![0.0; len],
            began: fresh.map(|at| changes[at].0.start),
        };
        let mut previous: Option<(i64, Level)> = None;
        for (slots, change) in &changes[fresh.unwrap_or(0)..] {
            // Fill the idle time slots before this sample. If it starts with the position and message count at which the previous
            // sample ended, the whole gap was idle, even if other nodes led the stream meanwhile.
            let quiet_from = match previous {
                Some((end, level)) if level == change.before => end,
                Some((end, _)) => end.max(change.since),
                None if fresh.is_some() => 0,
                None => change.since,
            };
            for slot in clip(quiet_from..slots.start, len) {
                timeline.levels[slot] = Some(change.before);
            }
            // Interpolate the position and message count linearly over the time slots that the sample spans.
            for slot in clip(slots.clone(), len) {
                let between = |from: u64, to: u64| {
                    let done = i128::from(slot as i64 + 1 - slots.start);
                    let distance = i128::from(to) - i128::from(from);
                    (i128::from(from) + distance * done / i128::from(slots.end - slots.start)) as u64
                };
                timeline.levels[slot] = Some(Level {
                    position: between(change.before.position, change.after.position),
                    messages: between(change.before.messages, change.after.messages),
                });
            }
            spread(&mut timeline.added, slots, change.added);
            spread(&mut timeline.taken, slots, change.taken);
            previous = Some((slots.end, change.after));
        }
        timeline
    }
}

/// Adds an equal share of `amount` to each of the slots.
pub(super) fn spread(series: &mut [f64], slots: &Range<i64>, amount: u64) {
    for slot in clip(slots.clone(), series.len()) {
        series[slot] += amount as f64 / (slots.end - slots.start) as f64;
    }
}

fn clip(slots: Range<i64>, len: usize) -> Range<usize> {
    let index = |slot: i64| slot.clamp(0, len as i64) as usize;
    index(slots.start)..index(slots.end)
}

#[cfg(test)]
mod tests {
    use super::super::recorder::Change;
    use super::*;

    /// Builds a sample in which a stream's last sequence grows from `from` to `to`, on a node that has led since slot `since`.
    fn grew(slots: Range<i64>, since: i64, from: u64, to: u64) -> (Range<i64>, Change) {
        let level = |position| Level {
            position,
            messages: position,
        };
        let change = Change {
            since,
            added: to - from,
            before: level(from),
            after: level(to),
            ..Change::default()
        };
        (slots, change)
    }

    /// Builds a timeline, and returns each time slot's last sequence (-1 if unknown) and number of added messages.
    fn joined(changes: Changes) -> (Vec<i64>, Vec<f64>) {
        let timeline = Timeline::new(6, changes);
        let levels = timeline.levels.iter();
        let positions = levels.map(|level| level.map_or(-1, |level| level.position as i64));
        (positions.collect(), timeline.added)
    }

    #[test]
    fn the_series_of_two_leaders_are_joined() {
        let changes = vec![
            grew(6..6, 2, 20, 20),
            grew(2..3, 2, 13, 20),
            grew(2..3, -9, 10, 13),
        ];
        let (positions, added) = joined(changes);
        assert_eq!(positions, [10, 10, 20, 20, 20, 20]);
        assert_eq!(added, [0.0, 0.0, 10.0, 0.0, 0.0, 0.0]);
    }

    #[test]
    fn what_a_lost_leader_recorded_is_unknown_and_no_burst() {
        let (positions, added) = joined(vec![grew(0..1, -9, 5, 10), grew(6..6, 4, 900, 900)]);
        assert_eq!(positions, [10, -1, -1, -1, 900, 900]);
        assert_eq!(added, [5.0, 0.0, 0.0, 0.0, 0.0, 0.0]);
        // If the stream was idle, its history is complete even without the failed leader's samples.
        assert_eq!(
            joined(vec![grew(0..1, -9, 5, 10), grew(6..6, 4, 10, 10)]).0,
            [10; 6]
        );
        assert_eq!(joined(vec![grew(6..6, 4, 10, 10)]).0, [-1, -1, -1, -1, 10, 10]);
    }

    #[test]
    fn a_change_over_several_slots_is_spread_also_across_the_edge_of_the_window() {
        let (positions, added) = joined(vec![grew(-2..2, -9, 100, 140), grew(6..6, -9, 140, 140)]);
        assert_eq!(positions, [130, 140, 140, 140, 140, 140]);
        assert_eq!(added, [10.0, 10.0, 0.0, 0.0, 0.0, 0.0]);
    }

    #[test]
    fn a_fresh_start_discards_what_came_before() {
        let changes = vec![grew(0..1, -9, 5, 50), grew(3..4, -9, 0, 2), grew(6..6, -9, 2, 2)];
        let (positions, added) = joined(changes);
        assert_eq!(positions, [0, 0, 0, 2, 2, 2]);
        assert_eq!(added, [0.0, 0.0, 0.0, 2.0, 0.0, 0.0]);
    }
}
