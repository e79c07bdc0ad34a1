//! Remembers the subjects that a link's rules have permitted, since each check walks up to four tries.

use std::cell::RefCell;
use std::hash::BuildHasher;

const SLOTS: usize = 512;
const MAX_SUBJECT_BYTES: usize = 55;

/// One cached subject, stored inline.
#[derive(Clone)]
struct Slot {
    len: u8,
    bytes: [u8; MAX_SUBJECT_BYTES],
}

/// A direct-mapped cache of permitted subjects. It is allocated only after [`SLOTS`] checks, so a quiet link uses no memory for
/// it.
#[derive(Default)]
pub(super) struct Permitted(RefCell<Table>);

#[derive(Default)]
struct Table {
    checks: usize,
    slots: Vec<Slot>,
    hasher: foldhash::fast::RandomState,
}

impl Permitted {
    /// Returns true for a cached subject, and otherwise calls `is_permitted`, whose result must depend only on the subject.
    pub(super) fn check(&self, subject: &[u8], is_permitted: impl FnOnce() -> bool) -> bool {
        let table = &mut *self.0.borrow_mut();
        if table.slots.is_empty() {
            table.checks += 1;
            if table.checks == SLOTS {
                let empty = Slot {
                    len: 0,
                    bytes: [0; MAX_SUBJECT_BYTES],
                };
                table.slots = vec![empty; SLOTS];
            }
            return is_permitted();
        }
        if subject.is_empty() || subject.len() > MAX_SUBJECT_BYTES {
            return is_permitted();
        }
        let Slot { len, bytes } = &mut table.slots[table.hasher.hash_one(subject) as usize % SLOTS];
        if bytes[..usize::from(*len)] == *subject {
            return true;
        }
        let is_permitted = is_permitted();
        if is_permitted {
            bytes[..subject.len()].copy_from_slice(subject);
            *len = subject.len() as u8;
        }
        is_permitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_permitted_subjects_are_remembered() {
        let permitted = Permitted::default();
        for number in (0..2000).chain(0..2000) {
            let subject = format!("{}{number}", "s".repeat(number % 60));
            assert_eq!(
                permitted.check(subject.as_bytes(), || number % 2 == 0),
                number % 2 == 0
            );
        }
        assert!(permitted.check(b"again", || true) && permitted.check(b"again", || unreachable!()));
    }
}
