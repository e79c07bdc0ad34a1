//! One group of the simulated log.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::codec::{CLEANED, ENTRY, NOTE, PURGE, REMOVE_NOTE, RESET, RESTORED, Record, STRIPPED, TRUNCATE};
use crate::log::{Durability, GroupId, Liveness, Note};
use crate::pins::Pins;

/// One group's entries, notes and pins.
#[derive(Default)]
pub struct Group {
    pub durability: Option<Durability>,
    pub first: u64,
    pub next: u64,
    pub written: u64,
    pub entries: BTreeMap<u64, Bytes>,
    pub notes: BTreeMap<u8, Bytes>,
    pub liveness: Option<Arc<dyn Liveness>>,
    pub pins: Pins,
}

/// A group's purged entries and their liveness source, captured for cleaning.
pub struct PurgedEntries {
    pub group: GroupId,
    pub liveness: Option<Arc<dyn Liveness>>,
    /// The group's newest pin number at that time.
    pub pin: u64,
    pub entries: Vec<(u64, Bytes)>,
}

impl Group {
    pub fn is_memory(&self) -> bool {
        self.durability == Some(Durability::Memory)
    }

    pub fn apply(&mut self, record: Record) {
        match record.kind {
            ENTRY => {
                self.entries.insert(record.index, record.data);
                self.next = record.index + 1;
            }
            STRIPPED | RESTORED => drop(self.entries.insert(record.index, record.data)),
            CLEANED => drop(self.entries.remove(&record.index)),
            TRUNCATE if record.index < self.next => {
                self.entries.split_off(&record.index);
                self.next = record.index;
                self.first = self.first.min(record.index);
            }
            PURGE => {
                self.first = self.first.max(record.index);
                self.next = self.next.max(self.first);
                self.notes.insert(Note::Purged as u8, record.data);
            }
            RESET => {
                self.entries.clear();
                (self.first, self.next) = (record.index, record.index);
                self.notes.insert(Note::Purged as u8, record.data);
            }
            REMOVE_NOTE => drop(self.notes.remove(&(record.index as u8))),
            NOTE => drop(self.notes.insert(record.index as u8, record.data)),
            _ => (),
        }
    }
}
