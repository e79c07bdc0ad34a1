//! RabbitMQ's permission regexes, reduced to names and prefixes that they are certain to match.

use regex::bytes::{Regex, RegexBuilder};
use regex_syntax::ParserBuilder;
use regex_syntax::hir::{Class, Dot, Hir, HirKind, Look};

const MAX_PATTERN_BYTES: usize = 16 << 10;
const MAX_ALTERNATIVES: usize = 256;
const MAX_CLASS_BYTES: usize = 16;
/// Syntax that both PCRE and the regex crate accept, with different meanings.
const AMBIGUOUS_SYNTAX: [&str; 8] = ["*+", "++", "?+", "}+", "&&", "~~", r"\<", r"\>"];

/// A parsed permission regex. The default value matches nothing.
#[derive(Default)]
pub(super) struct Pattern {
    regex: Option<Regex>,
    pub names: Vec<String>,
    /// Every longer name that starts with one of these matches.
    pub prefixes: Vec<String>,
    /// The regex may also match names that neither list covers.
    pub is_partial: bool,
}

#[derive(Clone, Copy, PartialEq)]
enum Piece {
    Start,
    Byte(u8),
    /// `.*` or `.+`.
    Any,
    End,
}

impl Pattern {
    /// Returns `None` for unsupported syntax, such as lookahead. As in RabbitMQ, the regex is unanchored, and an empty one
    /// matches nothing.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut pattern = Self::default();
        if text.is_empty() {
            return Some(pattern);
        }
        if text.len() > MAX_PATTERN_BYTES || AMBIGUOUS_SYNTAX.iter().any(|syntax| text.contains(syntax)) {
            return None;
        }
        pattern.regex = Some(RegexBuilder::new(text).unicode(false).build().ok()?);
        let hir = ParserBuilder::new()
            .unicode(false)
            .utf8(false)
            .build()
            .parse(text)
            .ok()?;
        for pieces in pattern.expand(&hir) {
            pattern.add(&pieces);
        }
        Some(pattern)
    }

    pub(super) fn matches(&self, name: &str) -> bool {
        self.regex
            .as_ref()
            .is_some_and(|regex| regex.is_match(name.as_bytes()))
    }

    pub(super) fn matches_all(&self) -> bool {
        self.prefixes.iter().any(String::is_empty)
    }

    fn add(&mut self, pieces: &[Piece]) {
        let anchored = pieces.strip_prefix(&[Piece::Start]);
        self.is_partial |= anchored.is_none();
        let mut rest = anchored.unwrap_or(pieces);
        let mut literal = Vec::new();
        while let [Piece::Byte(byte), tail @ ..] = rest {
            literal.push(*byte);
            rest = tail;
        }
        match (String::from_utf8(literal), rest) {
            (Ok(name), [Piece::End]) => self.names.extend((!name.is_empty()).then_some(name)),
            (Ok(prefix), [] | [Piece::Any] | [Piece::Any, Piece::End]) => self.prefixes.push(prefix),
            _ => self.is_partial = true,
        }
    }

    /// Lists alternatives that together match a subset of what `hir` matches.
    fn expand(&mut self, hir: &Hir) -> Vec<Vec<Piece>> {
        let is_dot = |hir: &Hir| *hir == Hir::dot(Dot::AnyByteExceptLF);
        match hir.kind() {
            HirKind::Empty => vec![Vec::new()],
            HirKind::Literal(literal) => vec![literal.0.iter().copied().map(Piece::Byte).collect()],
            HirKind::Look(Look::Start) => vec![vec![Piece::Start]],
            HirKind::Look(Look::End) => vec![vec![Piece::End]],
            HirKind::Look(_) => self.mark_partial(Vec::new()),
            // An unescaped dot is usually meant literally, so keep only that match.
            HirKind::Class(_) if is_dot(hir) => self.mark_partial(vec![vec![Piece::Byte(b'.')]]),
            HirKind::Class(class) => match bytes_of(class) {
                Some(bytes) => bytes.into_iter().map(|byte| vec![Piece::Byte(byte)]).collect(),
                None => self.mark_partial(Vec::new()),
            },
            HirKind::Capture(group) => self.expand(&group.sub),
            HirKind::Repetition(repeat) => match (repeat.min, repeat.max) {
                (0 | 1, None) if is_dot(&repeat.sub) => vec![vec![Piece::Any]],
                (0, Some(1)) => [vec![Vec::new()], self.expand(&repeat.sub)].concat(),
                (0, _) => self.mark_partial(vec![Vec::new()]),
                _ => self.mark_partial(Vec::new()),
            },
            HirKind::Alternation(branches) => branches.iter().fold(Vec::new(), |all, branch| {
                let more = self.expand(branch);
                self.limit_alternatives(all.into_iter().chain(more))
            }),
            HirKind::Concat(parts) => parts
                .iter()
                .fold(vec![Vec::new()], |heads: Vec<Vec<Piece>>, part| {
                    let tails = self.expand(part);
                    let joined = heads
                        .iter()
                        .flat_map(|head| tails.iter().map(move |tail| [&head[..], &tail[..]].concat()));
                    self.limit_alternatives(joined)
                }),
        }
    }

    fn mark_partial(&mut self, subset: Vec<Vec<Piece>>) -> Vec<Vec<Piece>> {
        self.is_partial = true;
        subset
    }

    fn limit_alternatives(&mut self, mut alternatives: impl Iterator<Item = Vec<Piece>>) -> Vec<Vec<Piece>> {
        let kept = alternatives.by_ref().take(MAX_ALTERNATIVES).collect();
        self.is_partial |= alternatives.next().is_some();
        kept
    }
}

/// The members of a small character class.
fn bytes_of(class: &Class) -> Option<Vec<u8>> {
    let class = match class {
        Class::Bytes(class) => class.clone(),
        Class::Unicode(class) => class.to_byte_class()?,
    };
    let bytes: Vec<u8> = class
        .iter()
        .flat_map(|range| range.start()..=range.end())
        .collect();
    (bytes.len() <= MAX_CLASS_BYTES).then_some(bytes)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn common_patterns_are_exact() {
        for all in [".*", "^.*$", ".+", "^(.*)", "^"] {
            assert!(Pattern::parse(all).unwrap().matches_all(), "{all}");
        }
        for none in ["", "^$"] {
            let pattern = Pattern::parse(none).unwrap();
            assert!(pattern.names.is_empty() && pattern.prefixes.is_empty() && !pattern.is_partial);
        }
        let pattern = Pattern::parse(r"^(jobs?|q[12]|app\..*)$").unwrap();
        assert_eq!(pattern.names, ["job", "jobs", "q1", "q2"]);
        assert_eq!(pattern.prefixes, ["app."]);
        assert!(!pattern.is_partial);
        assert!(Pattern::parse("^(?!secret).*").is_none() && Pattern::parse(".*+a").is_none());
    }

    #[test]
    fn expansion_is_bounded() {
        let pattern = Pattern::parse(&format!("^{}$", "[0-9]".repeat(30))).unwrap();
        assert!(pattern.is_partial && pattern.names.len() == MAX_ALTERNATIVES);
    }

    proptest! {
        #[test]
        fn names_and_prefixes_never_exceed_the_regex(
            text in r"\^?((a|b|\.|\\\.|\[ab\]|\[\^a\]|\(a\|b\.\*\))[*+?]?|\||\$|\^){0,4}\$?",
            suffix in "[abx.]{1,3}",
        ) {
            let pattern = Pattern::parse(&text).unwrap();
            let longer = pattern.prefixes.iter().map(|prefix| prefix.clone() + &suffix);
            for name in longer.chain(pattern.names.clone()) {
                prop_assert!(pattern.matches(&name), "{}", name);
            }
            let is_listed = pattern.names.contains(&suffix) || pattern.prefixes.iter().any(|prefix| suffix.starts_with(prefix));
            prop_assert!(pattern.is_partial || is_listed || !pattern.matches(&suffix));
        }
    }
}
