//! The list of damaged log entries. A failed read marks the surrounding entries as suspect, and verification finds the extent.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::OnceLock;

use parking_lot::Mutex;

use super::shared::Shared;
use super::verify::{Verified, verify_part};
use crate::group::Group;
use crate::integrity::{Damage, DamageCounts};
use crate::log::{GroupId, StorageError};
use crate::segment_index::Run;

/// A range of log entries that may be damaged, and must be verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Suspect {
    pub group: GroupId,
    pub indexes: Range<u64>,
}

pub struct DamageList {
    /// A file with a line for each damaged range, so that a restart finds them at once. It is only a hint.
    file: PathBuf,
    state: Mutex<State>,
    /// Allows only one verification of suspected damage at a time.
    verifying: Mutex<()>,
    pub listener: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

#[derive(Default)]
struct State {
    suspects: Vec<Suspect>,
    known: Vec<Damage>,
    counts: DamageCounts,
    has_met_damage: bool,
}

impl DamageList {
    pub fn open(file: PathBuf, mut suspects: Vec<Suspect>) -> DamageList {
        let lines = fs::read_to_string(&file).unwrap_or_default();
        suspects.extend(lines.lines().filter_map(parse_line));
        DamageList {
            file,
            state: Mutex::new(State {
                has_met_damage: !suspects.is_empty(),
                suspects,
                ..State::default()
            }),
            verifying: Mutex::default(),
            listener: OnceLock::new(),
        }
    }

    /// Records that an entry could not be read, unless its damage is known.
    pub fn report(&self, group: &Group, index: u64) {
        if self.covering(group.id, index).is_some() {
            return;
        }
        let Some(run) = group.lock().runs.find(index) else {
            return;
        };
        let suspect = Suspect {
            group: group.id,
            indexes: run.range(),
        };
        let mut state = self.state.lock();
        if state.suspects.contains(&suspect) {
            return;
        }
        state.suspects.push(suspect);
        state.has_met_damage = true;
        if let Some(listener) = self.listener.get() {
            listener();
        }
    }

    /// Returns the known damage of an entry.
    pub fn covering(&self, group: GroupId, index: u64) -> Option<Damage> {
        let covers = |damage: &&Damage| damage.group == group && damage.indexes.contains(&index);
        self.state.lock().known.iter().find(covers).cloned()
    }

    pub fn has_met_damage(&self) -> bool {
        self.state.lock().has_met_damage
    }

    pub fn counts(&self) -> DamageCounts {
        self.state.lock().counts
    }

    pub fn affects(&self, segment: u64) -> bool {
        self.state
            .lock()
            .known
            .iter()
            .any(|damage| damage.segment == segment)
    }

    /// Rereads the entries that are suspected or known to be damaged, and returns the updated list of damage.
    pub fn refresh(&self, shared: &Shared) -> Result<Vec<Damage>, StorageError> {
        let _verifying = self.verifying.lock();
        let (mut suspects, before) = {
            let state = self.state.lock();
            (state.suspects.clone(), state.known.clone())
        };
        let reported = suspects.len();
        suspects.extend(before.iter().map(|damage| Suspect {
            group: damage.group,
            indexes: damage.indexes.clone(),
        }));
        let found = verify_suspects(shared, &suspects)?;
        let mut state = self.state.lock();
        state.suspects.drain(..reported);
        for Damage {
            group,
            indexes,
            error,
            ..
        } in found.iter().filter(|damage| !overlaps(damage, &before))
        {
            state.counts.found += 1;
            tracing::warn!(
                group = group.0,
                from = indexes.start,
                to = indexes.end - 1,
                "found damaged log entries: {error}"
            );
        }
        state.counts.repaired += before.iter().filter(|damage| !overlaps(damage, &found)).count() as u64;
        state.counts.outstanding = found.len() as u64;
        state.known.clone_from(&found);
        drop(state);
        let lines = format_lines(&found);
        if (reported > 0 || lines != format_lines(&before))
            && shared.read_only().is_none()
            && let Err(error) = fs::write(&self.file, lines)
        {
            tracing::warn!("cannot write {}: {error}", self.file.display());
        }
        Ok(found)
    }
}

fn overlaps(damage: &Damage, others: &[Damage]) -> bool {
    let Range { start, end } = damage.indexes;
    others
        .iter()
        .any(|other| other.group == damage.group && other.indexes.start < end && start < other.indexes.end)
}

fn format_lines(list: &[Damage]) -> String {
    let line =
        |Damage { group, indexes, .. }: &Damage| format!("{} {} {}\n", group.0, indexes.start, indexes.end);
    list.iter().map(line).collect()
}

fn parse_line(line: &str) -> Option<Suspect> {
    let mut fields = line.split(' ');
    Some(Suspect {
        group: GroupId(fields.next()?.parse().ok()?),
        indexes: fields.next()?.parse().ok()?..fields.next()?.parse().ok()?,
    })
}

fn verify_suspects(shared: &Shared, suspects: &[Suspect]) -> Result<Vec<Damage>, StorageError> {
    let mut found = Vec::new();
    for group in shared.groups.load_full().values() {
        let (runs, generation) = {
            let state = group.lock();
            (state.runs.clone(), state.truncation_generation)
        };
        // Merge the suspect ranges within each run of entries, so that the run is verified only once.
        let mut parts: BTreeMap<u64, (Run, Range<u64>)> = BTreeMap::new();
        for Suspect { indexes, .. } in suspects.iter().filter(|suspect| suspect.group == group.id) {
            for run in runs.overlapping(indexes.clone()) {
                let (_, part) = parts.entry(run.first).or_insert((run, indexes.clone()));
                *part = part.start.min(indexes.start)..part.end.max(indexes.end);
            }
        }
        for (run, part) in parts.into_values() {
            let lost = verify_in_use(shared, group, run, part, u64::MAX)?.lost;
            found.extend(lost.into_iter().map(|lost| Damage {
                group: group.id,
                indexes: lost.indexes,
                error: lost.error,
                segment: run.segment,
                generation,
            }));
        }
    }
    Ok(found)
}

/// Verifies about `max_bytes` of entries while the log is in use. Entries moved or truncated meanwhile are not reported as lost.
pub fn verify_in_use(
    shared: &Shared,
    group: &Group,
    run: Run,
    part: Range<u64>,
    max_bytes: u64,
) -> Result<Verified, StorageError> {
    let mut verified = verify_part(&shared.db, group.id, group.bounds().first, run, part, max_bytes)?;
    if let Some(lost) = verified.lost.iter().find(|lost| !lost.error.is_damage()) {
        return Err(lost.error.clone());
    }
    let state = group.lock();
    verified.lost.retain(|lost| {
        let current = state.runs.find(lost.indexes.start);
        lost.indexes.start < state.durable() && current.is_some_and(|current| current.segment == run.segment)
    });
    Ok(verified)
}
