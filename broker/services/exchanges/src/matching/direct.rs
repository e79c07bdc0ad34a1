//! Direct exchange: matches bindings whose key equals the routing key.

use foldhash::HashMap;

use crate::matching::Target;
use crate::matching::targets::Targets;

#[derive(Debug, Default)]
pub(crate) struct Direct {
    keys: HashMap<Box<[u8]>, Targets>,
}

impl Direct {
    pub(crate) fn add(&mut self, key: &[u8], target: Target) {
        match self.keys.get_mut(key) {
            Some(targets) => targets.add(target),
            None => {
                self.keys.insert(key.into(), Targets::One(target));
            }
        }
    }

    pub(crate) fn remove(&mut self, key: &[u8], target: Target) -> bool {
        let Some(targets) = self.keys.get_mut(key) else {
            return false;
        };
        let existed = targets.remove(target);
        if targets.is_empty() {
            self.keys.remove(key);
        }
        existed
    }

    pub(crate) fn find(&self, key: &[u8], found: &mut Vec<Target>) {
        if let Some(targets) = self.keys.get(key) {
            targets.copy_to(found);
        }
    }
}
