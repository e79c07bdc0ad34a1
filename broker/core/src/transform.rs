//! Subject transforms: a filter, and a template that builds a new subject from the tokens that it matched.

use std::hash::{BuildHasher, RandomState};

use crate::subject::{is_reserved, is_valid_filter, is_valid_literal, matches, tokens};

/// Maximum size of a template and of the subject that it produces, which can grow because a template may repeat a token.
const MAX_SUBJECT_BYTES: usize = 16 * 1024;

/// Error from compiling a transform, worded as in nats-server.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidTransform {
    #[error("invalid subject {0}")]
    Source(Box<str>),
    #[error("invalid subject")]
    Wildcards,
    #[error("invalid mapping destination: {0}")]
    Destination(String),
}

/// A compiled transform. An invalid one matches nothing, and fails the validation of its stream or account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubjectTransform {
    src: Box<str>,
    dest: Box<str>,
    template: Result<Vec<TemplatePart>, InvalidTransform>,
}

/// One token of a template. Positions index the tokens of the input subject.
#[derive(Clone, Debug, PartialEq, Eq)]
enum TemplatePart {
    Literal(Box<str>),
    Token(usize),
    /// All tokens from this position.
    Rest(usize),
    /// A hash bucket number, given the bucket count and the positions of the tokens to hash. Without any positions, the whole
    /// subject is hashed.
    Partition(u32, Vec<usize>),
    Random(u32),
    Split(usize, Box<str>),
    /// Cuts a token: the function, the token's position and a size in bytes.
    Cut(Cut, usize, usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cut {
    Left,
    Right,
    SplitFromLeft,
    SplitFromRight,
    SliceFromLeft,
    SliceFromRight,
}

impl SubjectTransform {
    /// An empty `src` matches everything, and an empty `dest` keeps the subject.
    pub fn new(src: impl Into<Box<str>>, dest: impl Into<Box<str>>) -> Self {
        let src = src.into();
        let dest = dest.into();
        let template = compile(if src.is_empty() { ">" } else { &src }, &dest);
        Self { src, dest, template }
    }

    pub fn src(&self) -> &str {
        &self.src
    }

    pub fn dest(&self) -> &str {
        &self.dest
    }

    /// The filter of the subjects that the transform applies to.
    pub fn filter(&self) -> &str {
        if self.src.is_empty() { ">" } else { &self.src }
    }

    /// A filter that matches every result.
    pub fn output_filter(&self) -> String {
        if self.dest.is_empty() {
            return self.filter().into();
        }
        let mut filter = Vec::new();
        for part in self.template.iter().flatten() {
            filter.push(match part {
                TemplatePart::Literal(token) => &**token,
                TemplatePart::Token(_)
                | TemplatePart::Partition(..)
                | TemplatePart::Random(_)
                | TemplatePart::Cut(Cut::Left | Cut::Right, ..) => "*",
                TemplatePart::Rest(_) | TemplatePart::Split(..) | TemplatePart::Cut(..) => ">",
            });
            if filter.last() == Some(&">") {
                break;
            }
        }
        filter.join(".")
    }

    pub fn error(&self) -> Option<&InvalidTransform> {
        self.template.as_ref().err()
    }

    /// Returns `None` if the subject does not match, or if the result would be invalid or reserved for the broker.
    /// `random()` makes the result non-deterministic.
    pub fn apply(&self, subject: &[u8]) -> Option<Vec<u8>> {
        self.apply_seeded(subject, || RandomState::new().hash_one(subject))
    }

    /// Like [`apply`](Self::apply), but `random()` depends only on the seed, so that all replicas agree.
    pub fn apply_seeded(&self, subject: &[u8], seed: impl Fn() -> u64) -> Option<Vec<u8>> {
        let mut out = Vec::with_capacity(subject.len() + self.dest.len() + 1);
        self.write(subject, seed, &mut out)?;
        (out == subject || (is_valid_literal(&out) && !is_reserved(&out))).then_some(out)
    }

    /// Replaces the contents of `out` with the result, which the caller must check. Returns `None` if the subject does not
    /// match, or the result is too long.
    pub(crate) fn write(&self, subject: &[u8], seed: impl Fn() -> u64, out: &mut Vec<u8>) -> Option<()> {
        let template = self.template.as_ref().ok()?;
        if !matches(subject, self.filter().as_bytes()) {
            return None;
        }
        out.clear();
        for part in template {
            let salt = out.len() as u64;
            part.write(subject, || seed().wrapping_add(salt << 32), &mut |token| {
                out.extend_from_slice(token);
                out.push(b'.');
            })?;
            if out.len() > MAX_SUBJECT_BYTES {
                return None;
            }
        }
        out.pop();
        Some(())
    }
}

impl TemplatePart {
    fn write(&self, subject: &[u8], seed: impl Fn() -> u64, emit: &mut impl FnMut(&[u8])) -> Option<()> {
        let token = |at: &usize| tokens(subject).nth(*at);
        let bucket = |hash: u32, count: u32| hash.checked_rem(count).unwrap_or(0).to_string();
        match self {
            Self::Literal(token) => emit(token.as_bytes()),
            Self::Token(at) => emit(token(at)?),
            Self::Rest(from) => tokens(subject).skip(*from).for_each(emit),
            Self::Partition(count, keys) => {
                let hash = if keys.is_empty() {
                    fnv1a(subject.iter())
                } else {
                    fnv1a(keys.iter().filter_map(token).flatten())
                };
                emit(bucket(hash, *count).as_bytes());
            }
            Self::Random(count) => {
                emit(bucket(fnv1a(seed().to_le_bytes().iter()).rotate_right(16), *count).as_bytes())
            }
            Self::Split(at, separator) => {
                let pieces = std::str::from_utf8(token(at)?).ok()?.split(&**separator);
                pieces
                    .filter(|piece| !piece.is_empty())
                    .map(str::as_bytes)
                    .for_each(emit);
            }
            Self::Cut(cut, at, size) => cut.write(token(at)?, *size, emit),
        }
        Some(())
    }
}

impl Cut {
    fn from_name(name: &str) -> Option<Self> {
        Some(match name {
            "left" => Self::Left,
            "right" => Self::Right,
            "splitfromleft" => Self::SplitFromLeft,
            "splitfromright" => Self::SplitFromRight,
            "slicefromleft" => Self::SliceFromLeft,
            "slicefromright" => Self::SliceFromRight,
            _ => return None,
        })
    }

    fn write(self, token: &[u8], size: usize, emit: &mut impl FnMut(&[u8])) {
        if size == 0 || size >= token.len() {
            return emit(token);
        }
        let rest = token.len() - size;
        match self {
            Self::Left => emit(&token[..size]),
            Self::Right => emit(&token[rest..]),
            Self::SplitFromLeft => [&token[..size], &token[size..]].into_iter().for_each(emit),
            Self::SplitFromRight => [&token[..rest], &token[rest..]].into_iter().for_each(emit),
            Self::SliceFromLeft => token.chunks(size).for_each(emit),
            Self::SliceFromRight => token.rchunks(size).rev().for_each(emit),
        }
    }
}

/// The hash that nats-server partitions with, so that keys keep their partitions after a migration.
fn fnv1a<'a>(bytes: impl Iterator<Item = &'a u8>) -> u32 {
    bytes.fold(0x811c_9dc5, |hash, byte| {
        (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193)
    })
}

fn compile(filter: &str, dest: &str) -> Result<Vec<TemplatePart>, InvalidTransform> {
    if !is_valid_filter(filter.as_bytes()) {
        return Err(InvalidTransform::Source(filter.into()));
    }
    if dest.is_empty() {
        return Ok(vec![TemplatePart::Rest(0)]);
    }
    // Only a function call may contain spaces.
    let shape: Vec<&str> = dest
        .split('.')
        .map(|token| function_call_in(token).map_or(token, |_| "_"))
        .collect();
    if dest.len() > MAX_SUBJECT_BYTES || !is_valid_filter(shape.join(".").as_bytes()) {
        return Err(InvalidTransform::Destination("invalid transform".into()));
    }
    let source: Vec<&str> = filter.split('.').collect();
    if shape.contains(&"*") || shape.contains(&">") != source.contains(&">") {
        return Err(InvalidTransform::Wildcards);
    }
    dest.split('.')
        .map(|token| {
            Parser {
                token,
                source: &source,
            }
            .parse_part()
        })
        .collect()
}

fn function_call_in(token: &str) -> Option<&str> {
    Some(token.strip_prefix("{{")?.strip_suffix("}}")?.trim())
}

/// Parses one token of a template.
struct Parser<'a> {
    token: &'a str,
    source: &'a [&'a str],
}

impl Parser<'_> {
    const BAD_ARGUMENT: &'static str = "function argument is invalid or in the wrong format";

    fn parse_part(&self) -> Result<TemplatePart, InvalidTransform> {
        if self.token == ">" {
            return Ok(TemplatePart::Rest(self.source.len() - 1));
        }
        if let Some(index) = self
            .token
            .strip_prefix('$')
            .filter(|index| index.parse::<i64>().is_ok())
        {
            return self.wildcard_position(index).map(TemplatePart::Token);
        }
        let Some(call) = function_call_in(self.token) else {
            return Ok(TemplatePart::Literal(self.token.into()));
        };
        let (name, arguments) = call
            .strip_suffix(')')
            .and_then(|call| call.split_once('('))
            .unwrap_or_default();
        let arguments: Vec<&str> = arguments.split(',').map(str::trim).collect();
        self.parse_function(&name.trim().to_ascii_lowercase(), &arguments)
    }

    fn parse_function(&self, name: &str, arguments: &[&str]) -> Result<TemplatePart, InvalidTransform> {
        Ok(match (name, Cut::from_name(name), arguments) {
            ("wildcard", _, [""]) | ("split", _, [_]) | (_, Some(_), [_]) => {
                return Err(self.error("not enough arguments passed to the function"));
            }
            ("wildcard", _, [index]) => TemplatePart::Token(self.wildcard_position(index)?),
            ("random", _, [count]) => TemplatePart::Random(self.parse_number(count)?),
            ("partition", _, [count, keys @ ..]) => {
                let keys = keys.iter().map(|index| self.wildcard_position(index));
                TemplatePart::Partition(self.parse_number(count)?, keys.collect::<Result<_, _>>()?)
            }
            ("split", _, [_, separator]) if separator.contains(' ') => {
                return Err(self.error(Self::BAD_ARGUMENT));
            }
            ("split", _, [index, separator]) => {
                TemplatePart::Split(self.wildcard_position(index)?, (*separator).into())
            }
            (_, Some(cut), [index, size]) => TemplatePart::Cut(
                cut,
                self.wildcard_position(index)?,
                self.parse_number(size)? as usize,
            ),
            ("wildcard" | "random" | "split", ..) | (_, Some(_), _) => {
                return Err(self.error("too many arguments passed to the function"));
            }
            _ => return Err(self.error("unknown function")),
        })
    }

    fn parse_number(&self, text: &str) -> Result<u32, InvalidTransform> {
        text.parse().map_err(|_| self.error(Self::BAD_ARGUMENT))
    }

    /// The position of the n-th `*` in the filter. As in nats-server, 0 is the first token.
    fn wildcard_position(&self, index: &str) -> Result<usize, InvalidTransform> {
        let wildcards = (0..self.source.len()).filter(|at| self.source[*at] == "*");
        let position = std::iter::once(0)
            .chain(wildcards)
            .nth(self.parse_number(index)? as usize);
        position.ok_or_else(|| {
            InvalidTransform::Destination(format!(
                "wildcard index out of range in {}: [{index}]",
                self.token
            ))
        })
    }

    fn error(&self, reason: &str) -> InvalidTransform {
        InvalidTransform::Destination(format!("{reason} in {}", self.token))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn functions_build_subjects() {
        for (dest, expected) in [
            ("", "in.ab-cd.x"),
            ("$2.{{ Wildcard(1) }}", "x.ab-cd"),
            ("{{split(1,-)}}", "ab.cd"),
            ("{{left(1,2)}}.{{right(1,2)}}.{{left(2,9)}}", "ab.cd.x"),
            ("{{splitFromLeft(1,1)}}.{{splitFromRight(1,1)}}", "a.b-cd.ab-c.d"),
            (
                "{{sliceFromLeft(1,2)}}.{{sliceFromRight(1,2)}}",
                "ab.-c.d.a.b-.cd",
            ),
            ("{{partition(0)}}.{{random(1)}}", "0.0"),
        ] {
            let result = SubjectTransform::new("in.*.*", dest).apply(b"in.ab-cd.x");
            assert_eq!(result.as_deref(), Some(expected.as_bytes()), "{dest}");
        }
    }

    #[test]
    fn results_are_never_internal_or_wildcards() {
        assert_eq!(SubjectTransform::new("in.>", ">").apply(b"in.$MQTT.sess.x"), None);
        assert_eq!(SubjectTransform::new("*", "{{split(1,-)}}").apply(b"a-*"), None);
    }

    proptest! {
        #[test]
        fn results_match_the_output_filter(
            dest in r"((a|\$[0-3]|\{\{(left|split|slicefromright|partition)\([0-3],[0-3]\)\}\})\.){0,4}>",
            subject in r"[a-c0-3]{1,5}(\.[a-c0-3]{1,5}){2,4}",
        ) {
            let transform = SubjectTransform::new("*.*.>", dest);
            if let Some(result) = transform.apply(subject.as_bytes()) {
                let filter = transform.output_filter();
                prop_assert!(matches(&result, filter.as_bytes()));
            }
        }
    }
}
