//! Composite types, which are described lists of typed fields.

use crate::{DecodeError, Map, Result, Value};

pub(crate) const WRONG_TYPE: DecodeError = DecodeError::Malformed("a value has the wrong type");

/// A type that a composite's field can have.
pub trait Field<'a>: Sized {
    /// Converts a validated value. A missing field is null.
    ///
    /// # Errors
    /// The value has another type.
    fn decode(value: Value<'a>) -> Result<Self>;

    fn encode(&self, out: &mut Vec<u8>);

    /// Whether null means the same, so that the field can be omitted.
    fn is_absent(&self) -> bool {
        false
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Symbol<'a>(pub &'a str);

/// Milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Timestamp(pub i64);

/// Implements [`Field`] from a conversion in each direction, and optionally a test for absence.
macro_rules! field {
    ($kind:ty, $decode:expr, $encode:expr $(, $is_absent:expr)?) => {
        impl<'a> Field<'a> for $kind {
            #[inline]
            fn decode(value: Value<'a>) -> Result<Self> {
                let decode: fn(Value<'a>) -> Option<Self> = $decode;
                decode(value).ok_or($crate::composite::WRONG_TYPE)
            }

            #[inline]
            fn encode(&self, out: &mut Vec<u8>) {
                let encode: fn(Self) -> Value<'a> = $encode;
                encode(*self).write(out);
            }

            $(#[inline]
            fn is_absent(&self) -> bool {
                let is_absent: fn(Self) -> bool = $is_absent;
                is_absent(*self)
            })?
        }
    };
}
pub(crate) use field;

field!(Value<'a>, Some, |value| value, |value| value == Value::Null);
field!(u8, |value| value.integer()?.try_into().ok(), Value::UByte);
field!(u16, |value| value.integer()?.try_into().ok(), Value::UShort);
field!(u32, |value| value.integer()?.try_into().ok(), Value::UInt);
field!(u64, |value| value.integer()?.try_into().ok(), Value::ULong);
field!(&'a str, Value::text, Value::String);
field!(Symbol<'a>, |value| value.text().map(Symbol), |symbol| {
    Value::Symbol(symbol.0)
});
field!(
    bool,
    |value| match value {
        Value::Bool(flag) => Some(flag),
        Value::Null => Some(false),
        _ => None,
    },
    Value::Bool,
    |flag| !flag
);
field!(
    &'a [u8],
    |value| match value {
        Value::Binary(bytes) => Some(bytes),
        _ => None,
    },
    Value::Binary
);
field!(
    Timestamp,
    |value| match value {
        Value::Timestamp(time_ms) => Some(Timestamp(time_ms)),
        _ => None,
    },
    |time| Value::Timestamp(time.0)
);
field!(
    Map<'a>,
    |value| match value {
        Value::Map(map) => Some(map),
        Value::Null => Some(Map::default()),
        _ => None,
    },
    Value::Map,
    Map::is_empty
);

impl<'a, T: Field<'a>> Field<'a> for Option<T> {
    #[inline]
    fn decode(value: Value<'a>) -> Result<Self> {
        match value {
            Value::Null => Ok(None),
            value => T::decode(value).map(Some),
        }
    }

    #[inline]
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Some(field) => field.encode(out),
            None => Value::Null.write(out),
        }
    }

    fn is_absent(&self) -> bool {
        self.is_none()
    }
}

/// Defines composite types. Fields after the last listed one are skipped when decoding, and absent ones at the end are omitted
/// when encoding.
macro_rules! composites {
    ($(
        $(#[$doc:meta])*
        $name:ident $(<$life:lifetime>)? = $code:literal $symbol:literal {
            $($(#[$field_doc:meta])* $field:ident: $kind:ty,)*
        }
    )*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq)]
        pub struct $name $(<$life>)? {
            $($(#[$field_doc])* pub $field: $kind,)*
        }

        impl $(<$life>)? $name $(<$life>)? {
            pub const DESCRIPTOR: $crate::Descriptor = $crate::Descriptor { code: $code, name: $symbol };
        }

        #[allow(unused_mut, unused_variables, reason = "some composites have no fields")]
        impl<'a> $crate::Field<'a> for $name $(<$life>)? {
            fn decode(value: $crate::Value<'a>) -> $crate::Result<Self> {
                let mut fields = match value {
                    $crate::Value::Described(described) if Self::DESCRIPTOR.matches(described.descriptor()) => {
                        match described.value() {
                            $crate::Value::List(list) => list.iter(),
                            _ => return Err($crate::composite::WRONG_TYPE),
                        }
                    }
                    _ => return Err($crate::composite::WRONG_TYPE),
                };
                Ok(Self {$(
                    $field: $crate::Field::decode(fields.next().unwrap_or_default()).map_err(|_| {
                        $crate::DecodeError::InvalidField { composite: $symbol, field: stringify!($field) }
                    })?,
                )*})
            }

            fn encode(&self, out: &mut Vec<u8>) {
                Self::DESCRIPTOR.write(out);
                $crate::encode::write_list(out, |out| {
                    let mut list = $crate::composite::FieldWriter::default();
                    $(list.write(out, &self.$field);)*
                    list.count
                });
            }
        }
    )*};
}
pub(crate) use composites;

/// Writes an absent field only once a later field is present.
#[derive(Default)]
pub(crate) struct FieldWriter {
    pub(crate) count: u32,
    skipped: u32,
}

impl FieldWriter {
    #[inline]
    pub(crate) fn write<'a>(&mut self, out: &mut Vec<u8>, field: &impl Field<'a>) {
        if field.is_absent() {
            self.skipped += 1;
            return;
        }
        for _ in 0..self.skipped {
            Value::Null.write(out);
        }
        field.encode(out);
        self.count += std::mem::take(&mut self.skipped) + 1;
    }
}

/// Defines an enumeration of composite types, which are told apart by their descriptors.
macro_rules! choice {
    ($(#[$doc:meta])* $name:ident { $($variant:ident($kind:ty),)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq)]
        pub enum $name<'a> {
            $($variant($kind),)*
        }

        impl<'a> $crate::Field<'a> for $name<'a> {
            fn decode(value: $crate::Value<'a>) -> $crate::Result<Self> {
                if let $crate::Value::Described(described) = value {
                    let descriptor = described.descriptor();
                    $(if <$kind>::DESCRIPTOR.matches(descriptor) {
                        return <$kind>::decode(value).map(Self::$variant);
                    })*
                }
                Err($crate::DecodeError::Malformed("a value has an unexpected descriptor"))
            }

            fn encode(&self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$variant(inner) => inner.encode(out),)*
                }
            }
        }
    };
}
pub(crate) use choice;
