//! Conversions between fields of the options and [`Value`]s.

use std::path::PathBuf;
use std::time::Duration;

use crate::kind::Value;

/// A field type that can back a key. Storing a value of another type is a no-op, since the key's
/// [`Kind`](crate::config::kind::Kind) has already rejected it.
pub trait FieldValue {
    fn load(&self) -> Value;
    fn store(&mut self, value: Value);
}

impl FieldValue for bool {
    fn load(&self) -> Value {
        Value::Switch(*self)
    }
    fn store(&mut self, value: Value) {
        if let Value::Switch(on) = value {
            *self = on;
        }
    }
}

macro_rules! number_slots {
    ($($number:ty),*) => {$(
        impl FieldValue for $number {
            fn load(&self) -> Value {
                Value::Number(u64::try_from(*self).unwrap_or(u64::MAX))
            }
            fn store(&mut self, value: Value) {
                if let Value::Number(number) = value {
                    *self = Self::try_from(number).unwrap_or(Self::MAX);
                }
            }
        }
    )*};
}
number_slots!(u8, u16, u32, u64, usize);

impl FieldValue for Duration {
    fn load(&self) -> Value {
        Value::Number(u64::try_from(self.as_millis()).unwrap_or(u64::MAX))
    }
    fn store(&mut self, value: Value) {
        if let Value::Number(ms) = value {
            *self = Self::from_millis(ms);
        }
    }
}

impl FieldValue for String {
    fn load(&self) -> Value {
        Value::Text(self.clone())
    }
    fn store(&mut self, value: Value) {
        if let Value::Text(text) = value {
            *self = text;
        }
    }
}

impl FieldValue for PathBuf {
    fn load(&self) -> Value {
        Value::Text(self.to_string_lossy().into_owned())
    }
    fn store(&mut self, value: Value) {
        if let Value::Text(text) = value {
            *self = Self::from(text);
        }
    }
}

impl FieldValue for Vec<String> {
    fn load(&self) -> Value {
        Value::Texts(self.clone())
    }
    fn store(&mut self, value: Value) {
        if let Value::Texts(texts) = value {
            *self = texts;
        }
    }
}

impl<S: FieldValue + Default> FieldValue for Option<S> {
    fn load(&self) -> Value {
        self.as_ref().map_or(Value::Unset, FieldValue::load)
    }
    fn store(&mut self, value: Value) {
        *self = match value {
            Value::Unset | Value::Off => None,
            value => {
                let mut inner = S::default();
                inner.store(value);
                Some(inner)
            }
        };
    }
}

impl Value {
    /// Returns the string, or `""` for any other kind of value.
    pub fn as_text(&self) -> &str {
        match self {
            Self::Text(text) => text,
            _ => "",
        }
    }
}

/// Builds the [`Field`](crate::config::schema::Field) accessors for a field: `at!(Options, nats.listen.port)`.
macro_rules! at {
    ($owner:ty, $($field:ident).+) => {
        $crate::schema::Field {
            get: |owner: &$owner| FieldValue::load(&owner.$($field).+),
            set: |owner: &mut $owner, value| FieldValue::store(&mut owner.$($field).+, value),
        }
    };
}

/// Like `at!`, for a string field in which empty means unset.
macro_rules! empty_is_unset {
    ($owner:ty, $($field:ident).+) => {
        $crate::schema::Field {
            get: |owner: &$owner| match owner.$($field).+.as_str() {
                "" => Value::Unset,
                text => Value::Text(text.to_owned()),
            },
            set: |owner: &mut $owner, value| owner.$($field).+ = value.as_text().to_owned(),
        }
    };
}

/// Builds the [`Section`](crate::schema::Section) for a field that has nested keys: `section!(Options, log, LOG)`.
macro_rules! section {
    ($owner:ty, $($field:ident).+, $keys:expr) => {
        &$crate::schema::Section {
            keys: $keys,
            get: |owner: &$owner| Some(owner.$($field).+.clone()),
            put: |owner, section| owner.$($field).+ = section,
            fresh: Default::default,
        }
    };
}

/// Like `section!`, for an `Option` field that is `None` unless the section is configured.
macro_rules! optional_section {
    ($owner:ty, $field:ident, $keys:expr) => {
        &$crate::schema::Section {
            keys: $keys,
            get: |owner: &$owner| owner.$field.clone(),
            put: |owner, section| owner.$field = Some(section),
            fresh: Default::default,
        }
    };
}

pub(super) use {at, empty_is_unset, optional_section, section};
