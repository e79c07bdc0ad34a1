//! Converts the settings of streams and consumers between declarations, stored configurations and the JetStream API.

use std::collections::BTreeMap;

use mainstem_streams::WANTED_REPLICAS_KEY;
use mainstem_streams::config::{IMPORTING_KEY, Metadata};
use mainstem_text::time;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;

use crate::Invalid;
use crate::units::{ByteSize, Nanoseconds};

/// A declared setting that the broker stores as `S`.
pub trait Setting<S> {
    fn to_stored(&self) -> S;

    fn from_stored(stored: &S) -> Self;

    /// Formats the stored setting for the JetStream API.
    fn to_api(stored: &S) -> Value;
}

/// Calls [`Setting::to_api`] for the type of a field.
pub(super) fn field_to_api<S, T: Setting<S>>(_field: &T, stored: &S) -> Value {
    T::to_api(stored)
}

/// Implements [`Setting`] for a struct. It lists the fields that have the same name everywhere, and then the others as
/// `declared => stored as "API key"`.
macro_rules! struct_setting {
    ($declared:ty => $stored:ty { $($same:ident),*; $($field:ident => $stored_field:ident as $key:literal,)* }) => {
        #[allow(clippy::field_reassign_with_default, reason = "either struct may have further fields")]
        impl Setting<$stored> for $declared {
            fn to_stored(&self) -> $stored {
                let mut stored = <$stored>::default();
                $(stored.$same = self.$same.to_stored();)*
                $(stored.$stored_field = self.$field.to_stored();)*
                stored
            }

            fn from_stored(stored: &$stored) -> Self {
                let mut declared = Self::default();
                $(declared.$same = Setting::from_stored(&stored.$same);)*
                $(declared.$field = Setting::from_stored(&stored.$stored_field);)*
                declared
            }

            fn to_api(stored: &$stored) -> serde_json::Value {
                use super::jetstream::field_to_api;
                let declared = Self::default();
                serde_json::Value::from_iter([
                    $((stringify!($same), field_to_api(&declared.$same, &stored.$same)),)*
                    $(($key, field_to_api(&declared.$field, &stored.$stored_field)),)*
                ])
            }
        }
    };
}

/// Defines an enum like the one of the same name in [`mainstem_streams::config`]. Its first variant is the default.
macro_rules! enum_setting {
    ($name:ident as $case:tt: $default:ident $(, $variant:ident)*) => {
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
        #[serde(rename_all = $case)]
        pub enum $name {
            #[default]
            $default,
            $($variant,)*
        }

        impl Setting<config::$name> for $name {
            fn to_stored(&self) -> config::$name {
                match self {
                    Self::$default => config::$name::$default,
                    $(Self::$variant => config::$name::$variant,)*
                }
            }

            fn from_stored(stored: &config::$name) -> Self {
                match stored {
                    config::$name::$default => Self::$default,
                    $(config::$name::$variant => Self::$variant,)*
                }
            }

            fn to_api(stored: &config::$name) -> serde_json::Value {
                serde_json::json!(Self::from_stored(stored))
            }
        }
    };
}

pub(super) use {enum_setting, struct_setting};

/// Implements [`Setting`] for values that the JetStream API takes as they are stored.
macro_rules! plain_settings {
    ($($declared:ty => $stored:ty: |$value:ident| $to_stored:expr, $from_stored:expr;)*) => {$(
        impl Setting<$stored> for $declared {
            fn to_stored(&self) -> $stored {
                let $value = self;
                $to_stored
            }

            fn from_stored($value: &$stored) -> Self {
                $from_stored
            }

            fn to_api(stored: &$stored) -> Value {
                json!(stored)
            }
        }
    )*};
}

plain_settings! {
    bool => bool: |flag| *flag, *flag;
    String => Box<str>: |text| text.as_str().into(), text.to_string();
    Nanoseconds => i64: |ns| ns.0, Self(*ns);
    Option<i32> => i32: |count| count.unwrap_or(0), if_set(*count);
    Option<i64> => i64: |count| count.unwrap_or(0), if_set(*count);
    Option<u64> => u64: |count| count.unwrap_or(0), if_set(*count);
    Option<Nanoseconds> => i64: |ns| ns.unwrap_or_default().0, if_set(Nanoseconds(*ns));
    Option<ByteSize> => i64: |size| size.unwrap_or_default().0, if_set(ByteSize(*size));
    Option<ByteSize> => i32: |size|
        size.unwrap_or_default().0.try_into().unwrap_or(i32::MAX),
        if_set(ByteSize((*size).into()));
    BTreeMap<String, String> => Metadata: |pairs|
        pairs.iter().map(|(key, value)| (key.to_stored(), value.to_stored())).collect(),
        pairs.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
}

impl<S, T: Setting<S>> Setting<Option<S>> for Option<T> {
    fn to_stored(&self) -> Option<S> {
        self.as_ref().map(T::to_stored)
    }

    fn from_stored(stored: &Option<S>) -> Self {
        stored.as_ref().map(T::from_stored)
    }

    fn to_api(stored: &Option<S>) -> Value {
        stored.as_ref().map(T::to_api).into()
    }
}

impl<S, T: Setting<S>> Setting<Vec<S>> for Vec<T> {
    fn to_stored(&self) -> Vec<S> {
        self.iter().map(T::to_stored).collect()
    }

    fn from_stored(stored: &Vec<S>) -> Self {
        stored.iter().map(T::from_stored).collect()
    }

    fn to_api(stored: &Vec<S>) -> Value {
        stored.iter().map(T::to_api).collect()
    }
}

/// An RFC 3339 time such as `2026-01-31T12:00:00Z`.
#[derive(Clone, Copy, PartialEq, Deserialize, Serialize, ToSchema)]
#[serde(try_from = "String", into = "String")]
#[schema(value_type = String)]
pub struct Timestamp(u64);

impl TryFrom<String> for Timestamp {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        time::parse(&text)
            .map(Self)
            .ok_or("expected a time such as 2026-01-31T12:00:00Z")
    }
}

impl From<Timestamp> for String {
    fn from(Timestamp(ns): Timestamp) -> Self {
        time::format_nanos(ns)
    }
}

impl Setting<i64> for Timestamp {
    fn to_stored(&self) -> i64 {
        self.0.try_into().unwrap_or(i64::MAX)
    }

    fn from_stored(ns: &i64) -> Self {
        Self((*ns).try_into().unwrap_or(0))
    }

    fn to_api(ns: &i64) -> Value {
        json!(Self::from_stored(ns))
    }
}

pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn if_set<T: Default + PartialEq>(value: T) -> Option<T> {
    if is_default(&value) { None } else { Some(value) }
}

/// Whether a metadata key is the broker's own, and so not part of a declaration.
pub fn is_broker_metadata(key: &str) -> bool {
    key.starts_with("_nats.") || [IMPORTING_KEY, WANTED_REPLICAS_KEY, "mainstem.owner"].contains(&key)
}

pub(super) fn check_metadata(metadata: &BTreeMap<String, String>) -> Result<(), Invalid> {
    metadata.keys().try_for_each(|key| {
        require(
            !is_broker_metadata(key),
            &["metadata", key],
            "only the broker sets this key",
        )
    })
}

pub(super) fn check_limit(key: &str, limit: Option<i64>) -> Result<(), Invalid> {
    require(
        limit.is_none_or(|limit| limit > 0),
        &[key],
        "must be at least 1, or omitted",
    )
}

pub(super) fn require(holds: bool, path: &[&str], text: impl ToString) -> Result<(), Invalid> {
    if holds {
        Ok(())
    } else {
        Err(Invalid::at(path, text))
    }
}
