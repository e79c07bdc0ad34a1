//! Pattern matching for `LIKE`.

/// A `LIKE` pattern, stored as the segments between its `%` signs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Pattern(Vec<Segment>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Segment {
    /// The segment's characters; `None` stands for `_`.
    chars: Vec<Option<char>>,
    /// The segment as a string if it has no `_`, which allows a linear-time search.
    literal: Option<String>,
}

impl Pattern {
    /// # Errors
    /// The escape character is not followed by `_`, `%` or itself.
    pub(super) fn new(text: &str, escape: Option<char>) -> Result<Self, &'static str> {
        let mut letters = text.chars();
        let mut segments = Vec::new();
        let mut current = Vec::new();
        while let Some(letter) = letters.next() {
            match letter {
                _ if Some(letter) == escape => match letters.next() {
                    Some(next) if matches!(next, '_' | '%') || Some(next) == escape => {
                        current.push(Some(next))
                    }
                    _ => return Err("the escape character must be followed by _, % or itself"),
                },
                '_' => current.push(None),
                '%' => segments.push(Segment::new(std::mem::take(&mut current))),
                _ => current.push(Some(letter)),
            }
        }
        segments.push(Segment::new(current));
        Ok(Self(segments))
    }

    /// Upper bound on the number of full scans of the text that a match needs. The first and last segments are anchored and need
    /// no search.
    pub(super) fn max_scans(&self) -> usize {
        let [_, middle @ .., _] = &self.0[..] else {
            return 0;
        };
        let scans = |segment: &Segment| segment.literal.as_ref().map_or(segment.chars.len(), |_| 1);
        middle.iter().map(scans).max().unwrap_or(0)
    }

    pub(super) fn matches(&self, text: &str) -> bool {
        let [first, middle @ .., last] = &self.0[..] else {
            return self.0.iter().all(|only| only.strip_prefix_of(text) == Some(""));
        };
        let rest = first
            .strip_prefix_of(text)
            .and_then(|rest| middle.iter().try_fold(rest, |rest, segment| segment.find(rest)));
        rest.is_some_and(|rest| matches_prefix(last.chars.iter().rev(), rest.chars().rev()))
    }
}

impl Segment {
    fn new(letters: Vec<Option<char>>) -> Self {
        Self {
            literal: letters.iter().copied().collect(),
            chars: letters,
        }
    }

    /// Returns the rest of `text` if it starts with this segment.
    fn strip_prefix_of<'t>(&self, text: &'t str) -> Option<&'t str> {
        let mut rest = text.chars();
        matches_prefix(self.chars.iter(), &mut rest).then_some(rest.as_str())
    }

    /// Returns the rest of `text` after the first match of this segment.
    fn find<'t>(&self, text: &'t str) -> Option<&'t str> {
        match &self.literal {
            Some(literal) => text.split_once(literal.as_str()).map(|(_, rest)| rest),
            None => text
                .char_indices()
                .find_map(|(at, _)| self.strip_prefix_of(&text[at..])),
        }
    }
}

fn matches_prefix<'a>(
    mut letters: impl Iterator<Item = &'a Option<char>>,
    mut text: impl Iterator<Item = char>,
) -> bool {
    letters.all(|letter| {
        text.next()
            .is_some_and(|found| letter.is_none_or(|letter| letter == found))
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn like(text: &str, pattern: &str) -> bool {
        Pattern::new(pattern, Some('\\')).unwrap().matches(text)
    }

    #[test]
    fn patterns() {
        for (text, pattern, expected) in [
            ("", "", true),
            ("", "%", true),
            ("", "_", false),
            ("abc", "a%c", true),
            ("abc", "a_c", true),
            ("ac", "a_c", false),
            ("aXbXc", "%X_", true),
            ("öä", "__", true),
            ("a%", r"a\%", true),
            ("ab", r"a\%", false),
            (r"a\", r"a\\", true),
            ("a\nb", "a%b", true),
        ] {
            assert_eq!(like(text, pattern), expected, "{text:?} LIKE {pattern:?}");
        }
        assert!(Pattern::new(r"\a", Some('\\')).is_err());
        assert!(Pattern::new(r"a\", Some('\\')).is_err());
        assert!(Pattern::new(r"\a", None).is_ok());
    }

    /// Reference matcher: `%` matches either nothing, or one character followed by `%`.
    fn reference_matches(text: &[char], pattern: &[char]) -> bool {
        match (pattern, text) {
            ([], []) => true,
            (['%', rest @ ..], _) => {
                reference_matches(text, rest) || (!text.is_empty() && reference_matches(&text[1..], pattern))
            }
            (['_', pattern @ ..], [_, text @ ..]) => reference_matches(text, pattern),
            ([a, pattern @ ..], [b, text @ ..]) => a == b && reference_matches(text, pattern),
            _ => false,
        }
    }

    proptest! {
        #[test]
        fn agrees_with_the_definition(text in "[ab]{0,8}", pattern in "[ab%_]{0,8}") {
            let letters = |text: &str| text.chars().collect::<Vec<_>>();
            prop_assert_eq!(like(&text, &pattern), reference_matches(&letters(&text), &letters(&pattern)));
        }
    }
}
