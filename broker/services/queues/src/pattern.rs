//! Policy patterns: regular expressions with top-level look-around, as in RabbitMQ's usual `^(?!amq\.).*`.

use regex::{Error, Regex, RegexBuilder};

const MAX_COMPILED_BYTES: usize = 1 << 20;
const MAX_ASSERTIONS: usize = 8;
/// Each assertion's opening syntax, whether it is a look-behind, and whether it is positive.
const ASSERTIONS: [(&str, bool, bool); 4] = [
    ("(?=", false, true),
    ("(?!", false, false),
    ("(?<=", true, true),
    ("(?<!", true, false),
];

pub struct Pattern {
    steps: Vec<Step>,
    rest: Regex,
}

/// An expression and the assertion that follows it.
struct Step {
    before: Regex,
    assertion: Regex,
    looks_behind: bool,
    expected: bool,
}

fn compile(text: &str) -> Result<Regex, Error> {
    RegexBuilder::new(text).size_limit(MAX_COMPILED_BYTES).build()
}

impl Pattern {
    pub fn new(text: &str) -> Result<Self, Error> {
        let unsupported = match compile(text) {
            Ok(rest) => {
                return Ok(Self {
                    steps: Vec::new(),
                    rest,
                });
            }
            Err(error) => error,
        };
        // Rewrites `^((?!x).)*$`, the usual idiom for "does not contain x", as one top-level look-ahead.
        let absent = text
            .strip_prefix("^((?!")
            .and_then(|rest| rest.strip_suffix(").)*$"));
        let text = absent.map_or_else(|| text.to_owned(), |absent| format!("^(?!.*(?:{absent}))"));
        Self::with_assertions(&text).ok_or(unsupported)
    }

    fn with_assertions(text: &str) -> Option<Self> {
        let mut steps = Vec::new();
        let mut from = 0;
        let mut anchor = "";
        for (open, close) in top_level_groups(text)? {
            let group = &text[open..close];
            let Some(&(opening, looks_behind, expected)) =
                ASSERTIONS.iter().find(|(opening, ..)| group.starts_with(opening))
            else {
                // Inline flags such as `(?i)` are unsupported, because each part of the pattern is compiled separately.
                if group.starts_with("(?") && !group.contains(':') {
                    return None;
                }
                continue;
            };
            if steps.len() == MAX_ASSERTIONS || text[close + 1..].starts_with('^') {
                return None;
            }
            let inner = &group[opening.len()..];
            let assertion = if looks_behind {
                format!("(?:{inner})$")
            } else {
                format!("^(?:{inner})")
            };
            steps.push(Step {
                before: compile(&format!("{anchor}(?:{})$", &text[from..open])).ok()?,
                assertion: compile(&assertion).ok()?,
                looks_behind,
                expected,
            });
            (from, anchor) = (close + 1, "^");
        }
        Some(Self {
            steps,
            rest: compile(&format!("{anchor}(?:{})", &text[from..])).ok()?,
        })
    }

    pub fn is_match(&self, name: &str) -> bool {
        let mut starts = vec![0];
        for step in &self.steps {
            let is_end = |&end: &usize| {
                name.split_at_checked(end).is_some_and(|(behind, ahead)| {
                    starts
                        .iter()
                        .filter_map(|&start| behind.get(start..))
                        .any(|part| step.before.is_match(part))
                        && step
                            .assertion
                            .is_match(if step.looks_behind { behind } else { ahead })
                            == step.expected
                })
            };
            starts = (0..=name.len()).filter(is_end).collect();
        }
        starts.into_iter().any(|start| self.rest.is_match(&name[start..]))
    }
}

/// The positions of the outermost parentheses; `None` if the expression is an alternation.
fn top_level_groups(text: &str) -> Option<Vec<(usize, usize)>> {
    let mut groups = Vec::new();
    let mut open = Vec::new();
    let mut in_class = false;
    let mut chars = text.char_indices();
    while let Some((at, char)) = chars.next() {
        match char {
            '\\' => _ = chars.next(),
            '[' | ']' => in_class = char == '[',
            _ if in_class => {}
            '(' => open.push(at),
            ')' => {
                let start = open.pop()?;
                groups.extend(open.is_empty().then_some((start, at)));
            }
            '|' if open.is_empty() => return None,
            _ => {}
        }
    }
    Some(groups)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn look_around_selects_names() {
        for (text, matching, other) in [
            ("ord|bill", "my.orders", "jobs"),
            (r"^(?!amq\.).*", "é.amq.x", "amq.gen"),
            (r"^a\.(?!b|c)(?=[)d])", "a.d", "a.b"),
            (r".*(?<!\.dlq)$", "a.dlq.b", "a.dlq"),
            ("^((?!dlq|retry).)*$", "jobs", "jobs.retry.1"),
        ] {
            let pattern = Pattern::new(text).unwrap();
            assert!(pattern.is_match(matching) && !pattern.is_match(other), "{text}");
        }
        for text in ["(", "a)(b", "a|(?!b)", "(a(?!b))+", "(?i)^(?!a)"] {
            assert!(Pattern::new(text).is_err(), "{text}");
        }
    }
}
