//! A serde deserializer for YAML fields, whose errors name file, line and key.
//!
//! The target type decides how a scalar is read, so `name: 0123` keeps its text. One value can stand for a list of one, a struct's
//! `null` field counts as omitted, a blank mapping is empty, and the names of enum variants ignore case.

use std::fmt::Display;

use mainstem_text::{Body, Problem};
use serde::de::value::StrDeserializer;
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

use crate::field::Field;

type Result<T> = std::result::Result<T, Error>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Located(Problem),
    /// An error from a `Deserialize` implementation, which does not know its position.
    #[error("{0}")]
    Message(String),
}

impl Error {
    pub(crate) fn locate(self, field: &Field<'_>) -> Problem {
        match self {
            Self::Located(problem) => problem,
            Self::Message(text) => field.error(text),
        }
    }
}

impl From<Problem> for Error {
    fn from(problem: Problem) -> Self {
        Self::Located(problem)
    }
}

impl de::Error for Error {
    fn custom<T: Display>(message: T) -> Self {
        Self::Message(message.to_string())
    }

    fn missing_field(key: &'static str) -> Self {
        Self::Message(format!("missing key {key}"))
    }
}

macro_rules! integers {
    ($($method:ident $visit:ident $type:ty,)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
            visitor.$visit(self.number(<$type>::MIN..=<$type>::MAX)?)
        }
    )*};
}

impl<'de> Deserializer<'de> for &Field<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.node.body {
            Body::List(_) => visitor.visit_seq(Items(self.items()?.into_iter())),
            Body::Map(_) => self.deserialize_map(visitor),
            Body::Scalar { .. } => self.scalar()?.deserialize_any(visitor).map_err(de::Error::custom),
        }
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_bool(self.boolean()?)
    }

    integers! {
        deserialize_u8 visit_u8 u8,
        deserialize_u16 visit_u16 u16,
        deserialize_u32 visit_u32 u32,
        deserialize_u64 visit_u64 u64,
        deserialize_i16 visit_i16 i16,
        deserialize_i32 visit_i32 i32,
        deserialize_i64 visit_i64 i64,
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_str(self.text()?)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.deserialize_str(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.is_null() {
            visitor.visit_none()
        } else {
            visitor.visit_some(self)
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, name: &'static str, visitor: V) -> Result<V::Value> {
        if name == "JsonText" && !matches!(self.node.body, Body::Scalar { .. }) {
            return visitor.visit_newtype_struct(StrDeserializer::new(&json_text(self)?));
        }
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.node.check_list().map_err(Error::Message)?;
        visitor.visit_seq(Items(self.one_or_many().into_iter()))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_map(Pairs(self.pairs()?.into_iter()))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        keys: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        self.check_keys(keys)?;
        let mut pairs = self.pairs()?;
        pairs.retain(|(_, field)| !field.is_null());
        visitor.visit_map(Pairs(pairs.into_iter()))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        let choices = Vec::from_iter(names.iter().map(|name| (*name, *name)));
        visitor.visit_enum(StrDeserializer::new(self.choice(&choices)?))
    }

    serde::forward_to_deserialize_any! {
        i8 f32 f64 char bytes byte_buf unit unit_struct tuple tuple_struct identifier ignored_any
    }
}

/// Writes a field as JSON. Unlike `serde_json::Value`, this keeps the order of keys, and integers of up to 128 bits.
fn json_text(field: &Field<'_>) -> Result<String> {
    let mut parts = Vec::new();
    Ok(match &field.node.body {
        Body::Scalar { text, .. } => match (field.scalar()?, text.parse::<i128>()) {
            (serde_json::Value::Number(_), Ok(integer)) => integer.to_string(),
            (value, _) => value.to_string(),
        },
        Body::List(_) => {
            for item in field.items()? {
                parts.push(json_text(&item)?);
            }
            format!("[{}]", parts.join(","))
        }
        Body::Map(_) => {
            for (key, value) in field.pairs()? {
                parts.push(format!("{}:{}", serde_json::json!(key), json_text(&value)?));
            }
            format!("{{{}}}", parts.join(","))
        }
    })
}

fn read<'de, S: DeserializeSeed<'de>>(seed: S, field: &Field<'_>) -> Result<S::Value> {
    seed.deserialize(field)
        .map_err(|error| error.locate(field).into())
}

struct Items<'a>(std::vec::IntoIter<Field<'a>>);

impl<'de> SeqAccess<'de> for Items<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        self.0.next().map(|field| read(seed, &field)).transpose()
    }
}

struct Pairs<'a>(std::vec::IntoIter<(&'a str, Field<'a>)>);

impl<'de> MapAccess<'de> for Pairs<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        let next = self.0.as_slice().first();
        next.map(|(key, _)| seed.deserialize(StrDeserializer::new(key)))
            .transpose()
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        match self.0.next() {
            Some((_, field)) => read(seed, &field),
            None => Err(de::Error::custom("a value is missing")),
        }
    }
}
