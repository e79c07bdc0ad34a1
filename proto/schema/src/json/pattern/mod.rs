//! ECMA-262 patterns. They run in linear time where possible. Look-around, backreferences and long repeats need backtracking,
//! whose steps count against the budget.

mod class;
mod translate;

use std::cell::Cell;

use self::translate::{Engine, Translation, translate};
use crate::budget::{Budget, Outcome, STEP_COST};

/// Size limits to try in turn. The `regex` crate reports no compiled size, so the first limit that suffices is the estimate.
const SIZE_LIMITS: [usize; 4] = [4 << 10, 32 << 10, 256 << 10, 2 << 20];
/// Memory reserved for a schema's other patterns. With less than this left, a large pattern uses the backtracking engine.
const RESERVED_BYTES: usize = 32 << 20;
/// A match that needs more steps than this uses a temporary regex, because a backtracking regex retains its largest stack.
const SHORT_RUN_STEPS: usize = 1024;
const SHORT_RUN_BYTES: usize = 64 * SHORT_RUN_STEPS;
const MAX_STEPS: usize = 1 << 20;
const TOO_LARGE: &str = "it is too large, alone or with the schema's other patterns";

#[derive(Debug)]
pub struct Pattern {
    pub text: String,
    /// The compiled pattern, or the reason why compiling failed.
    matcher: Result<Matcher, String>,
    /// Estimated memory use, which also stands for the time that compiling took.
    pub memory_bytes: usize,
}

#[derive(Debug)]
enum Matcher {
    Linear {
        regex: regex::Regex,
        size: usize,
    },
    Backtracking {
        regex: Box<fancy_regex::Regex>,
        source: Translation,
    },
}

pub fn is_well_formed(text: &str) -> bool {
    translate(text, Engine::Linear).is_ok()
}

impl Pattern {
    /// Compiles a pattern in at most `room` bytes.
    pub fn new(text: &str, room: usize) -> Self {
        let mut memory_bytes = 0;
        let matcher = compile(text, room, &mut memory_bytes);
        Self {
            text: text.to_owned(),
            matcher,
            memory_bytes,
        }
    }

    /// Why the pattern cannot be used.
    pub fn defect(&self) -> Option<String> {
        let reason = self.matcher.as_ref().err()?;
        Some(format!("invalid regular expression {:.200}: {reason}", self.text))
    }

    /// Whether the pattern matches `text`. A pattern that failed to compile matches nothing.
    pub fn matches(&self, text: &str, budget: &Budget) -> Outcome<bool> {
        match &self.matcher {
            Ok(Matcher::Linear { regex, size }) => {
                budget.spend(STEP_COST + text.len() * (size / 512))?;
                Ok(regex.is_match(text))
            }
            Ok(Matcher::Backtracking { regex, source }) => backtrack(regex, source, text, budget),
            Err(_) => Ok(false),
        }
    }

    /// Whether no text matches both patterns, as far as their literal prefixes tell.
    pub fn excludes(&self, other: &Self) -> bool {
        self.prefix().zip(other.prefix()).any(|(own, other)| own != other)
    }

    /// Characters that every match starts with.
    fn prefix(&self) -> impl Iterator<Item = u8> {
        let rest = self.text.strip_prefix('^').filter(|rest| !rest.contains('|'));
        let rest = rest.unwrap_or_default().as_bytes();
        let is_literal = |at: &usize| {
            (rest[*at].is_ascii_alphanumeric() || b"-_:/@".contains(&rest[*at]))
                && !matches!(rest.get(at + 1), Some(b'?' | b'*' | b'+' | b'{'))
        };
        let length = (0..rest.len()).take_while(is_literal).count();
        rest[..length].iter().copied()
    }
}

fn compile(text: &str, room: usize, used: &mut usize) -> Result<Matcher, String> {
    let mut charge = |bytes| {
        if *used + bytes > room {
            return Err(TOO_LARGE);
        }
        *used += bytes;
        Ok(room - *used)
    };
    let source = translate(text, Engine::Linear)?;
    let mut left = charge(source.cost)?;
    if !source.needs_backtracking {
        let mut previous = 0;
        for size in SIZE_LIMITS {
            if size > SIZE_LIMITS[1] && left < RESERVED_BYTES {
                break;
            }
            left = charge(2 * (size - previous))?;
            previous = size;
            match regex::RegexBuilder::new(&source.text)
                .size_limit(size)
                .dfa_size_limit(size)
                .build()
            {
                Ok(regex) => return Ok(Matcher::Linear { regex, size }),
                Err(regex::Error::CompiledTooBig(_)) => {}
                // Keep only the reason from the error's last line. The other lines quote the translated pattern.
                Err(error) => return Err(error.to_string().rsplit("error: ").take(1).collect()),
            }
        }
    }
    let source = translate(text, Engine::Backtracking)?;
    charge(SHORT_RUN_BYTES + source.cost)?;
    let regex = build(&source, SHORT_RUN_STEPS).map_err(|error| format!("{:.100}", error.to_string()))?;
    Ok(Matcher::Backtracking {
        regex: Box::new(regex),
        source,
    })
}

fn build(source: &Translation, steps: usize) -> fancy_regex::Result<fancy_regex::Regex> {
    // The optimizer could remove the markers that the translation inserts to count matching steps.
    fancy_regex::RegexBuilder::new(&source.text)
        .optimize(false)
        .backtrack_limit(steps)
        .delegate_size_limit(SIZE_LIMITS[2])
        .delegate_dfa_size_limit(SIZE_LIMITS[1])
        .build()
}

fn backtrack(regex: &fancy_regex::Regex, source: &Translation, text: &str, budget: &Budget) -> Outcome<bool> {
    let compared = if source.has_backreferences {
        text.len() / 32
    } else {
        0
    };
    let step_cost = STEP_COST + compared + 2 * source.look_behind.min(text.len());
    let input = CountedInput {
        text,
        reads: Cell::new(0),
    };
    let affordable = || (budget.remaining() / step_cost).min(MAX_STEPS);
    let mut outcome = (affordable() >= SHORT_RUN_STEPS)
        .then(|| regex.is_match(&input).ok())
        .flatten();
    if outcome.is_none() {
        budget.spend(source.cost / 4)?;
        outcome = build(source, affordable())
            .and_then(|regex| regex.is_match(&input))
            .ok();
    }
    // Estimate the backtracking steps from the input reads: a step reads the input about four times.
    budget.spend(step_cost.saturating_mul(1 + input.reads.get() / 4))?;
    budget.exhaust_unless(outcome.is_some())?;
    Ok(outcome == Some(true))
}

/// Input that counts its reads to measure a match's work, because the backtracking engine does not report its step count.
struct CountedInput<'a> {
    text: &'a str,
    reads: Cell<usize>,
}

impl CountedInput<'_> {
    fn read(&self) -> &str {
        self.reads.set(self.reads.get() + 1);
        self.text
    }
}

impl fancy_regex::Input for CountedInput<'_> {
    type Match<'t>
        = fancy_regex::Match<'t>
    where
        Self: 't;

    fn len(&self) -> usize {
        self.read().len()
    }

    fn as_bytes(&self) -> &[u8] {
        self.read().as_bytes()
    }

    fn is_char_boundary(&self, at: usize) -> bool {
        self.text.is_char_boundary(at)
    }

    fn is_ascii(&self) -> bool {
        self.text.is_ascii()
    }

    fn prev_codepoint_ix(&self, at: usize) -> usize {
        fancy_regex::Input::prev_codepoint_ix(self.text, at)
    }

    fn make_match(&self, start: usize, end: usize) -> Self::Match<'_> {
        fancy_regex::Input::make_match(self.text, start, end)
    }

    fn advance_position(&self, at: usize) -> usize {
        fancy_regex::Input::advance_position(self.text, at)
    }
}
