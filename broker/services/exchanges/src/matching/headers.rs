//! Headers exchange: matches binding arguments against message headers.

use std::sync::Arc;

use foldhash::HashMap;
use wire_amqp::{Table, Value};

use crate::matching::targets::Targets;
use crate::matching::{BindingError, Target};

/// A header's name and value, or just its presence, encoded so that equivalent conditions have equal bytes.
type Condition = Box<[u8]>;

#[derive(Debug, Default)]
pub(crate) struct Headers {
    rules: HashMap<Arc<Rule>, Targets>,
    /// The candidate rules for a message that satisfies a condition. An `all` rule is indexed only under its rarest condition,
    /// or, if it has none, under the empty condition that every message satisfies.
    by_condition: HashMap<Condition, Vec<Arc<Rule>>>,
}

#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct Rule {
    match_all: bool,
    conditions: Box<[Condition]>,
}

impl Headers {
    pub(crate) fn add(&mut self, arguments: &Table<'_>, target: Target) -> Result<(), BindingError> {
        let rule = Rule::new(arguments)?;
        if let Some(targets) = self.rules.get_mut(&rule) {
            targets.add(target);
            return Ok(());
        }
        let rule = Arc::new(rule);
        for condition in self.index_conditions(&rule) {
            self.by_condition.entry(condition).or_default().push(rule.clone());
        }
        self.rules.insert(rule, Targets::One(target));
        Ok(())
    }

    /// The conditions under which to index a new rule.
    fn index_conditions(&self, rule: &Rule) -> Vec<Condition> {
        if !rule.match_all {
            return rule.conditions.to_vec();
        }
        let others = |condition: &&Condition| self.by_condition.get(*condition).map_or(0, Vec::len);
        let rarest = rule.conditions.iter().min_by_key(others);
        vec![rarest.cloned().unwrap_or_default()]
    }

    pub(crate) fn remove(&mut self, arguments: &Table<'_>, target: Target) -> bool {
        let Ok(rule) = Rule::new(arguments) else {
            return false;
        };
        let Some(targets) = self.rules.get_mut(&rule) else {
            return false;
        };
        let existed = targets.remove(target);
        if targets.is_empty() {
            self.rules.remove(&rule);
            for condition in rule.conditions.iter().chain([&Condition::default()]) {
                self.remove_from_index(condition, &rule);
            }
        }
        existed
    }

    fn remove_from_index(&mut self, condition: &Condition, rule: &Rule) {
        let Some(rules) = self.by_condition.get_mut(condition) else {
            return;
        };
        if let Some(at) = rules.iter().position(|listed| **listed == *rule) {
            rules.swap_remove(at);
        }
        if rules.is_empty() {
            self.by_condition.remove(condition);
        }
    }

    pub(crate) fn find(&self, headers: &Table<'_>, found: &mut Vec<Target>) {
        let mut fulfilled = vec![Condition::default()];
        for (name, value) in headers.iter() {
            fulfilled.push(encode_condition(name.0, Value::Void));
            fulfilled.push(encode_condition(name.0, value));
        }
        fulfilled.sort_unstable();
        fulfilled.dedup();
        let is_fulfilled = |condition: &Condition| fulfilled.binary_search(condition).is_ok();
        for condition in &fulfilled {
            for rule in self.by_condition.get(condition).into_iter().flatten() {
                if !rule.match_all || rule.conditions.iter().all(is_fulfilled) {
                    self.rules[rule].copy_to(found);
                }
            }
        }
    }
}

impl Rule {
    pub(crate) fn new(arguments: &Table<'_>) -> Result<Self, BindingError> {
        let (match_all, with_x) = match arguments.get("x-match") {
            None | Some(Value::Text(b"all")) => (true, false),
            Some(Value::Text(b"any")) => (false, false),
            Some(Value::Text(b"all-with-x")) => (true, true),
            Some(Value::Text(b"any-with-x")) => (false, true),
            _ => return Err(BindingError::Match),
        };
        let is_condition = |name: &[u8]| name != b"x-match" && (with_x || !name.starts_with(b"x-"));
        let conditions = arguments.iter().filter(|(name, _)| is_condition(name.0));
        let mut conditions: Vec<_> = conditions
            .map(|(name, value)| encode_condition(name.0, value))
            .collect();
        conditions.sort_unstable();
        conditions.dedup();
        Ok(Self {
            match_all,
            conditions: conditions.into(),
        })
    }
}

/// Encodes a condition. `Void` tests for presence. Numbers compare equal across widths, but an integer never equals a float.
pub(crate) fn encode_condition(name: &[u8], value: Value<'_>) -> Condition {
    let mut bytes = vec![name.len() as u8];
    bytes.extend_from_slice(name);
    match value {
        Value::Void => {}
        Value::Text(text) | Value::Bytes(text) => {
            bytes.push(b'S');
            bytes.extend_from_slice(text);
        }
        Value::F32(number) => encode_float(&mut bytes, number.into()),
        Value::F64(number) => encode_float(&mut bytes, number),
        _ => match value.integer() {
            Some(number) => {
                bytes.push(b'l');
                bytes.extend_from_slice(&number.to_be_bytes());
            }
            // Debug output such as `Bool(true)` starts with a capital letter other than `S`, so it cannot collide with the tags
            // above.
            None => bytes.extend_from_slice(format!("{value:?}").as_bytes()),
        },
    }
    bytes.into()
}

fn encode_float(bytes: &mut Vec<u8>, number: f64) {
    bytes.push(b'd');
    // Adding 0.0 turns -0 into 0, so that both encode alike.
    bytes.extend_from_slice(&(number + 0.0).to_be_bytes());
}
