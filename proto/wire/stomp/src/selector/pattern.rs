//! The patterns of `LIKE`.

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Pattern(Vec<Part>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    Letter(char),
    /// `_`
    AnyLetter,
    /// `%`
    Any,
}

impl Pattern {
    /// # Errors
    /// The escape character stands before something else than `_`, `%` or itself.
    pub(super) fn new(text: &str, escape: Option<char>) -> Result<Self, &'static str> {
        let mut letters = text.chars();
        let mut parts = Vec::new();
        while let Some(letter) = letters.next() {
            parts.push(match letter {
                _ if Some(letter) == escape => match letters.next() {
                    Some(next) if matches!(next, '_' | '%') || Some(next) == escape => Part::Letter(next),
                    _ => return Err("the escape character must be followed by _, % or itself"),
                },
                '_' => Part::AnyLetter,
                '%' => Part::Any,
                _ => Part::Letter(letter),
            });
        }
        Ok(Self(parts))
    }

    /// Where a letter does not fit, the last `%` takes one more, so the time is at most the product of both lengths.
    pub(super) fn matches(&self, text: &str) -> bool {
        let mut parts = &self.0[..];
        let mut rest = text.chars();
        // What follows the last `%`, and the text that it was tried on.
        let mut last = None;
        loop {
            let mut next = rest.clone();
            match (parts.split_first(), next.next()) {
                (Some((Part::Any, after)), _) => {
                    last = Some((after, rest.clone()));
                    parts = after;
                }
                (Some((Part::AnyLetter, after)), Some(_)) => {
                    parts = after;
                    rest = next;
                }
                (Some((Part::Letter(letter), after)), Some(found)) if *letter == found => {
                    parts = after;
                    rest = next;
                }
                (None, None) => return true,
                _ => {
                    let Some((after, tried)) = &mut last else {
                        return false;
                    };
                    if tried.next().is_none() {
                        return false;
                    }
                    parts = after;
                    rest = tried.clone();
                }
            }
        }
    }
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

    /// By the definition: `%` is nothing, or a letter and `%`.
    fn naive(text: &[char], pattern: &[char]) -> bool {
        match (pattern, text) {
            ([], []) => true,
            (['%', rest @ ..], _) => naive(text, rest) || (!text.is_empty() && naive(&text[1..], pattern)),
            (['_', pattern @ ..], [_, text @ ..]) => naive(text, pattern),
            ([a, pattern @ ..], [b, text @ ..]) => a == b && naive(text, pattern),
            _ => false,
        }
    }

    proptest! {
        #[test]
        fn agrees_with_the_definition(text in "[ab]{0,8}", pattern in "[ab%_]{0,8}") {
            let letters = |text: &str| text.chars().collect::<Vec<_>>();
            prop_assert_eq!(like(&text, &pattern), naive(&letters(&text), &letters(&pattern)));
        }
    }
}
