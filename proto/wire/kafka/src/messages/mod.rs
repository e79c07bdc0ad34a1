//! Message definitions. Each field lists the versions that have it, and optionally its default in other versions.

mod alter;
mod cluster;
mod consumers;
mod fetch;
mod groups;
mod produce;
mod security;
mod session;
mod share;
mod topics;
mod transactions;

pub use alter::*;
pub use cluster::*;
pub use consumers::*;
pub use fetch::*;
pub use groups::*;
pub use produce::*;
pub use security::*;
pub use session::*;
pub use share::*;
pub use topics::*;
pub use transactions::*;

/// Declares messages and their nested structures.
macro_rules! messages {
    ($($(#[$about:meta])* $name:ident {$(
        $(#[$about_field:meta])* $field:ident: $type:ty [$versions:expr] $(or $default:expr)?,
    )*})*) => {$(
        $(#[$about])*
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct $name {
            $($(#[$about_field])* pub $field: $type,)*
        }

        impl Default for $name {
            fn default() -> Self {
                Self {
                    $($field: $crate::messages::default_value!($($default)?),)*
                }
            }
        }

        #[cfg(test)]
        impl $crate::tests::Sample for $name {
            fn sample(number: &mut i64) -> Self {
                Self {
                    $($field: $crate::tests::Sample::sample(number),)*
                }
            }
        }

        impl $crate::codec::Value for $name {
            fn read(reader: &mut $crate::codec::Reader<'_>) -> Result<Self, $crate::codec::Malformed> {
                let message = Self {$(
                    $field: if ($versions).contains(&reader.version) {
                        $crate::codec::Value::read(reader)?
                    } else {
                        $crate::messages::default_value!($($default)?)
                    },
                )*};
                reader.end()?;
                Ok(message)
            }

            fn write(&self, writer: &mut $crate::codec::Writer<'_>) {
                $(if ($versions).contains(&writer.version) {
                    self.$field.write(writer);
                })*
                writer.end();
            }
        }
    )*};
}

macro_rules! default_value {
    () => {
        Default::default()
    };
    ($default:expr) => {
        $default
    };
}

use {default_value, messages};
