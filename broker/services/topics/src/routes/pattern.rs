//! Subject patterns with a `{key}` token, and the mapping between keys and tokens.

use std::io::Write as _;

use mainstem_core::{address, subject};

use super::stats::SkipReason;

const KEY_PLACEHOLDER: &str = "{key}";
const MAX_PATTERN_BYTES: usize = 1024;
/// Maximum key length after escaping.
const MAX_KEY_BYTES: usize = 1024;

#[derive(Clone, Debug)]
pub(crate) struct Pattern {
    /// With `*` in place of `{key}`.
    pub(crate) filter: Vec<u8>,
    /// The index of the `{key}` token.
    key_index: Option<usize>,
}

impl Pattern {
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        let key_index = text.split('.').position(|token| token == KEY_PLACEHOLDER);
        let filter = text.replacen(KEY_PLACEHOLDER, "*", key_index.is_some().into());
        if text.len() > MAX_PATTERN_BYTES
            || text.contains(char::is_control)
            || !subject::is_valid_filter(filter.as_bytes())
        {
            Err("not a valid subject")
        } else if filter.contains(['{', '}']) {
            Err("the only placeholder is {key}, once and as a whole token")
        } else if text.split(['.', '/']).any(|level| matches!(level, "#" | "+")) {
            Err("use subject syntax: '.' between tokens, and the wildcards '*' and '>'")
        } else if subject::is_reserved(filter.as_bytes())
            || (text.starts_with('$') && !text.starts_with("$QUEUE.") && !text.starts_with("$KV."))
        {
            Err("of the subjects that start with '$', only queues and key-value buckets can be used")
        } else {
            Ok(Self {
                filter: filter.into_bytes(),
                key_index,
            })
        }
    }

    /// Parses a template for output subjects, which allows no wildcards.
    pub(crate) fn parse_template(text: &str) -> Result<Self, &'static str> {
        match Self::parse(text)? {
            _ if !subject::is_literal(text.as_bytes()) || text.contains(',') => {
                Err("expected one subject without wildcards")
            }
            // With `{key}` as the first token, a record key could address the broker's APIs.
            Self {
                key_index: Some(0), ..
            } => Err("{key} cannot be the first token"),
            template => Ok(template),
        }
    }

    pub(crate) fn overlaps(&self, filter: &[u8]) -> bool {
        self.filter.starts_with(b"$") == filter.starts_with(b"$") && subject::collide(&self.filter, filter)
    }

    /// The key in a matching subject.
    pub(crate) fn key_of(&self, subject: &[u8]) -> Option<Vec<u8>> {
        let mut key_index = Vec::new();
        // A key need not be text.
        let _ = address::token_to_name(subject::tokens(subject).nth(self.key_index?)?, &mut key_index);
        Some(key_index)
    }

    pub(crate) fn subject_for(&self, key_index: Option<&[u8]>) -> Result<Vec<u8>, SkipReason> {
        let Some(index) = self.key_index else {
            return Ok(self.filter.clone());
        };
        let key_index = key_index.ok_or(SkipReason::NoKey)?;
        let mut escaped = Vec::new();
        match std::str::from_utf8(key_index) {
            _ if key_index.len() > MAX_KEY_BYTES => return Err(SkipReason::InvalidKey),
            Ok(_) if self.filter.starts_with(b"$QUEUE.") => address::to_stream_name(key_index, &mut escaped),
            Ok(text) if !text.contains(char::is_control) => address::name_to_token(key_index, &mut escaped),
            _ => key_index
                .iter()
                .try_for_each(|byte| write!(escaped, "%{byte:02X}"))
                .map_err(|_| SkipReason::InvalidKey)?,
        }
        let tokens = subject::tokens(&self.filter)
            .enumerate()
            .map(|(at, token)| if at == index { &escaped[..] } else { token });
        let subject = tokens.collect::<Vec<_>>().join(&subject::SEPARATOR);
        let is_valid = (1..=MAX_KEY_BYTES).contains(&escaped.len()) && !subject::is_reserved(&subject);
        is_valid.then_some(subject).ok_or(SkipReason::InvalidKey)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn invalid_patterns_are_rejected() {
        for text in [
            "",
            "a..b",
            "a b",
            "a.>.b",
            "a.x{key}",
            "{key}.{key}",
            "x{key}.{key}",
            "a.{id}",
            "a/#",
            "a.+",
            "$JS.API.>",
            "$MQTT.x",
            "a\0",
        ] {
            assert!(Pattern::parse(text).is_err(), "{text:?}");
        }
        for text in ["a.*", "a.{key}.>", "{key}.a"] {
            assert!(
                Pattern::parse(text).is_ok() && Pattern::parse_template(text).is_err(),
                "{text:?}"
            );
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn text_keys_round_trip(key in "[a.*> /+#$é%025E]{0,8}") {
            let pattern = Pattern::parse_template("a.{key}.b").unwrap();
            let subject = pattern.subject_for(Some(key.as_bytes())).unwrap();
            prop_assert!(subject::is_valid_literal(&subject));
            prop_assert_eq!(pattern.key_of(&subject), Some(key.into_bytes()));
        }

        #[test]
        fn any_key_is_one_token(key: Vec<u8>) {
            let subject = Pattern::parse_template("a.{key}").unwrap().subject_for(Some(&key)).unwrap();
            prop_assert!(subject::is_valid_literal(&subject) && subject::is_subset(&subject, b"a.*"));
            prop_assert!(address::to_topic(&subject, &mut Vec::new()));
        }
    }
}
