//! Value types of configuration keys: parsing, describing the allowed values, and printing.

use mainstem_text::parse_boolean;
use mainstem_text::url::redact;

use super::units::{self, BadQuantity};
use crate::{nkey, secret};

/// Error text for a key that is present but empty.
pub const EMPTY: &str = "the value is empty";

/// A parsed value, before it is stored in the options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// Not set: the key is optional.
    Unset,
    /// A port that is turned off.
    Off,
    Switch(bool),
    Number(u64),
    Text(String),
    Texts(Vec<String>),
}

/// Validation rule for a string value.
pub struct Rule {
    /// Description of valid values, such as `a host name or address`.
    pub allowed: &'static str,
    pub accepts: fn(&str) -> bool,
}

/// The type of a key.
pub enum Kind {
    Switch,
    Text(Rule),
    /// A token or password. An empty value is an error, even if the key is optional.
    Secret,
    /// A list of strings: a YAML list, or comma-separated in a flag or variable.
    Texts(Rule),
    Choice(&'static [&'static str]),
    /// 0 to 65535; 0 asks the system for a free port. `off` disables the listener.
    Port,
    /// Like `Port`, but unset means the standard port of the protocol.
    ProtocolPort,
    Count {
        min: u64,
        max: u64,
    },
    /// 0 to 100. The percent sign is optional.
    Percentage,
    /// A decimal number from 0 to 1, kept as text.
    Fraction,
    /// Bytes.
    Size {
        min: u64,
        max: u64,
    },
    /// Milliseconds.
    Duration {
        min: u64,
        max: u64,
    },
    /// Whole seconds, as a protocol counts them. The unit is optional.
    Seconds {
        max: u64,
    },
    /// One of the words, or a duration.
    ChoiceOrDuration {
        words: &'static [&'static str],
        min: u64,
        max: u64,
    },
}

impl Kind {
    /// Parses one scalar. The error text does not include the allowed values.
    pub fn read(&self, text: &str) -> Result<Value, String> {
        match self {
            Self::Switch => parse_boolean(text)
                .map(Value::Switch)
                .ok_or_else(|| format!("{text:?} is not a boolean")),
            Self::Text(rule) => rule.read(text).map(Value::Text),
            Self::Secret => match secret::read(text) {
                Some(secret) => Ok(Value::Text(secret.to_owned())),
                None => Err(EMPTY.to_owned()),
            },
            Self::Texts(rule) => {
                let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
                // An empty list is probably a template whose variables are all unset.
                if parts.clone().next().is_none() {
                    return Err("no value".to_owned());
                }
                parts
                    .map(|part| rule.read(part))
                    .collect::<Result<_, _>>()
                    .map(Value::Texts)
            }
            Self::Choice(words) if words.contains(&text) => Ok(Value::Text(text.to_owned())),
            Self::Choice(_) => Err(format!("{text:?} is not a valid choice")),
            Self::Port | Self::ProtocolPort if self.is_off(text) => Ok(Value::Off),
            Self::Port | Self::ProtocolPort => match text.parse::<u16>() {
                Ok(port) if is_digits(text) => Ok(Value::Number(port.into())),
                _ => Err(format!("{text:?} is not a port")),
            },
            Self::Count { min, max } => {
                let number = is_digits(text).then(|| text.parse::<u64>().unwrap_or(u64::MAX));
                check_bounds(
                    number.ok_or_else(|| format!("{text:?} is not a count"))?,
                    *min,
                    *max,
                    text,
                )
            }
            Self::Fraction => match text.parse::<f64>() {
                Ok(number) if (0.0..=1.0).contains(&number) => Ok(Value::Text(text.to_owned())),
                _ => Err(format!("{text:?} is not a fraction")),
            },
            Self::Percentage => Self::Count { min: 0, max: 100 }.read(text.strip_suffix('%').unwrap_or(text)),
            Self::Size { min, max } => {
                let bytes =
                    units::parse_size(text).map_err(|error| describe_quantity_error(&error, text, "size"))?;
                check_bounds(bytes, *min, *max, text)
            }
            Self::Duration { min, max } => {
                let ms = units::parse_duration_ms(text)
                    .map_err(|error| describe_quantity_error(&error, text, "duration"))?;
                check_bounds(ms, *min, *max, text)
            }
            Self::Seconds { max } if is_digits(text) => {
                check_bounds(text.parse().unwrap_or(u64::MAX), 0, *max, text)
            }
            Self::Seconds { max } => match units::parse_duration_ms(text) {
                Ok(ms) if ms.is_multiple_of(1_000) => check_bounds(ms / 1_000, 0, *max, text),
                Ok(_) => Err(format!("{text} is not a whole number of seconds")),
                Err(error) => Err(describe_quantity_error(&error, text, "duration")),
            },
            Self::ChoiceOrDuration { words, .. } if words.contains(&text) => Ok(Value::Text(text.to_owned())),
            Self::ChoiceOrDuration { min, max, .. } => {
                let ms = units::parse_duration_ms(text)
                    .map_err(|error| describe_quantity_error(&error, text, "choice or duration"))?;
                check_bounds(ms, *min, *max, text)
            }
        }
    }

    /// Describes the allowed values.
    pub fn allowed(&self) -> String {
        match self {
            Self::Switch => "true, false".to_owned(),
            Self::Text(rule) => rule.allowed.to_owned(),
            Self::Secret => secret::ALLOWED_DESCRIPTION.to_owned(),
            Self::Texts(rule) => format!("a list, each {}", rule.allowed),
            Self::Choice(words) => words.join(", "),
            Self::Port | Self::ProtocolPort => "1 to 65535, 0 for any free port, or off".to_owned(),
            Self::Fraction => "0 to 1, such as 0.01".to_owned(),
            Self::Percentage => "0 to 100, with or without %".to_owned(),
            Self::Count { min, max } => format!("an integer from {min} to {max}"),
            Self::Size { min, max } => {
                let min = units::print_size(*min);
                let max = units::print_size(*max);
                format!("{min} to {max}")
            }
            Self::Duration { min, max } => describe_duration_range(*min, *max),
            Self::Seconds { max } => format!("0 to {max} seconds, with or without a unit"),
            Self::ChoiceOrDuration { words, min, max } => {
                format!("{}, or {}", words.join(", "), describe_duration_range(*min, *max))
            }
        }
    }

    /// Renders the value as YAML that parses back to the same value.
    pub fn print(&self, value: &Value) -> String {
        match (self, value) {
            (_, Value::Unset) => self.unset_word().to_owned(),
            (_, Value::Off) => "off".to_owned(),
            (_, Value::Switch(on)) => on.to_string(),
            (Self::Size { .. }, Value::Number(bytes)) => units::print_size(*bytes),
            (Self::Duration { .. } | Self::ChoiceOrDuration { .. }, Value::Number(ms)) => {
                units::print_duration(*ms)
            }
            (_, Value::Number(number)) => number.to_string(),
            (_, Value::Text(text)) => quote(text),
            (_, Value::Texts(texts)) => {
                format!(
                    "[{}]",
                    texts
                        .iter()
                        .map(|text| quote(text))
                        .collect::<Vec<_>>()
                        .join(", ")
                )
            }
        }
    }

    /// Whether the text means `off`. YAML 1.1 tools, such as Helm, rewrite an unquoted `off` as `false`.
    pub fn is_off(&self, text: &str) -> bool {
        text.eq_ignore_ascii_case("off") || (text == "false" && !matches!(self, Self::Switch))
    }

    /// Returns the word that unsets an optional key of this kind. String kinds use `null`, because `off` is a valid string.
    pub fn unset_word(&self) -> &'static str {
        match self {
            Self::Text(_) | Self::Secret | Self::Texts(_) | Self::Choice(_) | Self::ProtocolPort => "null",
            _ => "off",
        }
    }

    /// Returns the type's name, for help text and the reference.
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::Switch => "boolean",
            Self::Text(_) | Self::Secret => "string",
            Self::Texts(_) => "list",
            Self::Choice(_) => "choice",
            Self::Port | Self::ProtocolPort => "port",
            Self::Count { .. } => "count",
            Self::Fraction => "fraction",
            Self::Percentage => "percentage",
            Self::Size { .. } => "size",
            Self::Duration { .. } | Self::Seconds { .. } => "duration",
            Self::ChoiceOrDuration { .. } => "choice or duration",
        }
    }
}

impl Rule {
    pub fn read(&self, text: &str) -> Result<String, String> {
        if (self.accepts)(text) {
            Ok(text.to_owned())
        } else {
            let mut shown = redact(nkey::redact(text));
            // A URL's query may hold a key.
            if let Some(query) = shown.find('?').filter(|at| shown[..*at].contains("://")) {
                shown.replace_range(query + 1.., "***");
            }
            Err(format!("{shown:?} is not {}", self.allowed))
        }
    }
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn check_bounds(number: u64, min: u64, max: u64, text: &str) -> Result<Value, String> {
    if number < min {
        Err(format!("{text} is below the minimum"))
    } else if number > max {
        Err(format!("{text} is above the maximum"))
    } else {
        Ok(Value::Number(number))
    }
}

fn describe_duration_range(min: u64, max: u64) -> String {
    format!("{} to {}", units::print_duration(min), units::print_duration(max))
}

fn describe_quantity_error(error: &BadQuantity, text: &str, noun: &str) -> String {
    match error {
        BadQuantity::NotANumber => format!("{text:?} is not a {noun}"),
        BadQuantity::NoUnit => format!("{text:?} has no unit"),
        BadQuantity::UnknownUnit(unit) => {
            let known = if noun == "size" {
                "B, KB, KiB, MB, MiB and so on"
            } else {
                "ms, s, m, h or d"
            };
            format!("{text:?} has the unknown unit {unit:?} (use {known})")
        }
        BadQuantity::TooPrecise => format!("{text} is not a whole number of milliseconds"),
        BadQuantity::TooLarge => format!("{text} is above the maximum"),
    }
}

/// Renders `text` as a YAML scalar, quoted unless every parser reads the plain form back as this string.
fn quote(text: &str) -> String {
    let plain = text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/')
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "_./+-".contains(c))
        && !["true", "false", "null", "yes", "no", "on", "off", "y", "n"]
            .contains(&text.to_lowercase().as_str());
    if plain {
        return text.to_owned();
    }
    let mut quoted = String::with_capacity(text.len() + 2);
    quoted.push('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => quoted.extend(['\\', c]),
            ' '..='~' => quoted.push(c),
            c if c.is_alphanumeric() => quoted.push(c),
            c => quoted.push_str(&format!("\\U{:08X}", u32::from(c))),
        }
    }
    quoted.push('"');
    quoted
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::yaml::{self, Body};
    use proptest::prelude::*;

    #[test]
    fn false_means_off_except_for_a_boolean() {
        assert_eq!(Kind::Port.read("false"), Ok(Value::Off));
        assert!(Kind::Duration { min: 0, max: 1 }.is_off("false"));
        assert!(!Kind::Switch.is_off("false"));
    }

    #[test]
    fn seconds_are_a_bare_number_or_have_a_unit() {
        let read = |text| Kind::Seconds { max: 86_400 }.read(text);
        for (text, seconds) in [("0", 0), ("60", 60), ("60s", 60), ("2000ms", 2), ("1d", 86_400)] {
            assert_eq!(read(text), Ok(Value::Number(seconds)), "{text}");
        }
        for text in ["1500ms", "25h", "86401", "99999999999999999999", "-1", "1w", ""] {
            assert!(read(text).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn quoted_strings_round_trip(text in any::<String>()) {
            let node = yaml::parse("t", &format!("key: {}\n", quote(&text))).unwrap();
            let Body::Map(pairs) = node.body else { panic!("a mapping was written") };
            prop_assert!(!pairs[0].1.is_null());
            let Body::Scalar { text: read, .. } = &pairs[0].1.body else { panic!("a scalar was written") };
            prop_assert_eq!(read, &text);
        }
    }
}
