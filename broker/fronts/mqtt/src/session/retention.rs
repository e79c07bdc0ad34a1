//! Which stored messages sessions still wait for.

use std::collections::HashMap;

use mainstem_core::interest::{Trie, Value};
use mainstem_streams::error::Error;
use mainstem_streams::{InfoOptions, PurgeOptions};
use wire_mqtt::QoS;

use crate::consume::claims;
use crate::consume::message::{OF_SHARED, is_of_log};
use crate::session::client::Subjects;
use crate::session::record::Record;
use crate::session::store::{MESSAGES, Store};

/// Subjects that are looked at on their own in one go: those with the most messages.
const SUBJECTS: usize = 1_000;

/// Filters that are in memory together.
const FILTERS: usize = 4_096;

/// How far sessions have come, by what they subscribe to.
#[derive(Default)]
pub(crate) struct Waiting {
    /// Subjects of the stream that are looked at on their own, and below which sequence nobody needs their messages.
    subjects: Vec<(Box<str>, u64)>,
    /// Those that are still to be compared with the subjects, and how many were added.
    filters: Trie<Floor>,
    added: usize,
    /// Every session is done with all messages below this; `None`: there are no sessions.
    lowest: Option<u64>,
    /// Filters of shared subscriptions, and whether any member of `a/#` may receive `a`.
    groups: HashMap<Box<str>, bool>,
    /// Subject filters that a group's consumer delivers, but none of its members may receive.
    pub(crate) unclaimed: Vec<Vec<u8>>,
}

/// The lowest sequence that a session at this filter still needs.
#[derive(Clone, Default)]
struct Floor(Option<u64>);

impl Value for Floor {
    fn is_empty(&self) -> bool {
        self.0.is_none()
    }
}

impl Waiting {
    /// Tells apart what is needed of each of these subjects below `most`.
    pub(crate) fn for_subjects(subjects: Vec<Box<str>>, most: u64) -> Self {
        Self {
            subjects: subjects.into_iter().map(|subject| (subject, most)).collect(),
            ..Self::default()
        }
    }

    pub(crate) fn lowest(&self) -> Option<u64> {
        self.lowest
    }

    pub(crate) fn add(&mut self, record: &Record) {
        let open = || record.open.iter().map(|open| open.seq);
        let of_log = open().filter(|seq| is_of_log(*seq)).min();
        let floor = of_log.map_or(record.cursor, |seq| seq.min(record.cursor));
        let of_groups = open().filter(|seq| seq & OF_SHARED != 0).min();
        if let Some(seq) = of_groups {
            self.need(&[claims::SUBJECT.into()], seq & !OF_SHARED);
        }
        for (filter, options) in record
            .subscriptions
            .iter()
            .filter(|(_, options)| options.qos != QoS::AtMostOnce)
        {
            let Some(subjects) = options.subjects(filter) else {
                continue;
            };
            if subjects.group.is_none() {
                self.need(&subjects.filters, floor);
                continue;
            }
            *self.groups.entry(filter.clone()).or_default() |= !options.is_below;
            // What a group's consumer gave to the session for good.
            if let Some(seq) = of_groups {
                self.need(&subjects.filters, seq & !OF_SHARED);
            }
        }
    }

    /// Some session is a member of the group.
    pub(crate) fn has_members(&self, filter: &str) -> bool {
        self.groups.contains_key(filter)
    }

    /// A group needs the messages from `floor` on.
    pub(crate) fn add_group(&mut self, filter: &str, floor: u64) {
        if let Some(mut subjects) = Subjects::of(filter, usize::MAX) {
            if self.groups.get(filter) == Some(&false) && subjects.filters.len() > 1 {
                self.unclaimed.extend(subjects.filters.pop());
            }
            subjects.filters.push(claims::SUBJECT.into());
            self.need(&subjects.filters, floor);
        }
    }

    fn need(&mut self, filters: &[Vec<u8>], floor: u64) {
        self.lowest = Some(self.lowest.map_or(floor, |have| have.min(floor)));
        if self.subjects.is_empty() {
            return;
        }
        for filter in filters {
            self.filters.update(filter, |have| {
                have.0 = Some(have.0.map_or(floor, |have| have.min(floor)));
            });
        }
        self.added += filters.len();
        if self.added >= FILTERS {
            self.compare();
        }
    }

    /// Notes with each subject what the filters need of it, and forgets them.
    fn compare(&mut self) {
        let filters = std::mem::take(&mut self.filters);
        self.added = 0;
        for (subject, below) in &mut self.subjects {
            let of_client = subject.as_bytes().get(MESSAGES.prefix.len()..);
            filters.visit(of_client.unwrap_or_default(), &mut |floor| {
                *below = floor.0.map_or(*below, |floor| floor.min(*below));
            });
        }
    }

    fn into_subjects(mut self) -> Vec<(Box<str>, u64)> {
        self.compare();
        self.subjects
    }
}

impl Store {
    /// The subjects to sweep one by one. Even a single unclaimed message counts: it keeps its group's later ones stored.
    pub(crate) async fn subjects_to_sweep(&self, account: &str, unclaimed: &[Vec<u8>]) -> Vec<Box<str>> {
        let mut subjects = self.fullest(account, ">").await;
        for filter in unclaimed {
            if !(SUBJECTS..2 * SUBJECTS).contains(&subjects.len()) {
                break;
            }
            subjects.extend(self.fullest(account, &String::from_utf8_lossy(filter)).await);
        }
        subjects
    }

    /// The subjects with the most messages; none where they can not be told now.
    async fn fullest(&self, account: &str, filter: &str) -> Vec<Box<str>> {
        let options = InfoOptions {
            subjects_filter: Some(format!("{}{filter}", MESSAGES.prefix).into()),
            ..InfoOptions::default()
        };
        let info = self.streams.stream_info(account, MESSAGES.name, &options).await;
        let page = info.ok().and_then(|info| info.subjects);
        let mut subjects = page.map(|page| page.items).unwrap_or_default();
        subjects.sort_by_key(|(_, messages)| std::cmp::Reverse(*messages));
        let fullest = subjects.into_iter().take(SUBJECTS);
        fullest.map(|(subject, _)| subject).collect()
    }

    /// Removes messages below `most` that no session waits for.
    pub(crate) async fn sweep(&self, account: &str, waiting: Waiting, most: u64) -> Result<(), Error> {
        let lowest = waiting.lowest.map_or(most, |lowest| lowest.min(most));
        self.purge_below(account, None, lowest).await?;
        for (subject, below) in waiting.into_subjects() {
            if below > lowest {
                self.purge_below(account, Some(subject), below).await?;
            }
        }
        Ok(())
    }

    async fn purge_below(
        &self,
        account: &str,
        filter: Option<Box<str>>,
        below_seq: u64,
    ) -> Result<(), Error> {
        // 0 would be all.
        if below_seq <= 1 {
            return Ok(());
        }
        let purge = PurgeOptions {
            filter,
            below_seq,
            ..PurgeOptions::default()
        };
        self.streams.purge(account, MESSAGES.name, purge).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::consume::message::OF_RETAINED;
    use crate::session::client::Options;
    use crate::session::record::Open;

    fn session(filter: &str, cursor: u64, open: u64) -> Record {
        let options = Options {
            qos: QoS::AtLeastOnce,
            ..Options::default()
        };
        Record {
            cursor,
            subscriptions: vec![(filter.into(), options)],
            open: vec![Open {
                id: 1,
                seq: open,
                qos: QoS::AtLeastOnce,
                is_released: false,
            }],
            ..Record::default()
        }
    }

    fn waiting_for(subjects: &[&str]) -> Waiting {
        let whole = |subject: &&str| format!("{}{subject}", MESSAGES.prefix).into();
        Waiting::for_subjects(subjects.iter().map(whole).collect(), 100)
    }

    fn floors(waiting: Waiting) -> Vec<u64> {
        let subjects = waiting.into_subjects().into_iter();
        subjects.map(|(_, below)| below).collect()
    }

    #[test]
    fn a_message_is_needed_only_by_those_whose_filters_match() {
        let mut waiting = waiting_for(&["quiet.loud", "quiet", "x.loud", "x.y", "jobs", "tasks"]);
        assert_eq!(waiting.lowest, None);
        waiting.add(&session("quiet/#", 10, 7));
        waiting.add(&session("+/loud", 50, OF_RETAINED | 3));
        assert_eq!(waiting.lowest, Some(7));
        waiting.add(&session("$share/g/jobs", 1, OF_SHARED | 40));
        waiting.add(&session("$share/g/tasks", 1, OF_SHARED | 40));
        assert!(waiting.has_members("$share/g/jobs") && !waiting.has_members("$share/h/jobs"));
        waiting.add_group("$share/g/tasks", 20);
        assert_eq!(floors(waiting), [7, 7, 50, 100, 40, 20]);
    }

    #[test]
    fn filters_that_are_forgotten_still_count() {
        let mut waiting = waiting_for(&["first", "last"]);
        waiting.add(&session("first", 10, 10));
        for number in 0..2 * FILTERS {
            waiting.add(&session(&format!("other/{number}"), 1, 1));
            assert!(waiting.added < FILTERS);
        }
        waiting.add(&session("first", 30, 30));
        waiting.add(&session("last", 20, 20));
        assert_eq!(floors(waiting), [10, 20]);
    }
}
