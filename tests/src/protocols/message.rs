//! Protocol-independent message type of the test clients.

use std::collections::BTreeMap;

/// A message property that is mapped between protocols. Each client reads and writes it only in its protocol's native field, or
/// in the documented header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Property {
    ContentType,
    CorrelationId,
    ReplyTo,
    /// Time to live, in milliseconds.
    Expiry,
    MessageId,
    Key,
    UserId,
    Exchange,
}

/// The properties that a protocol carries as headers.
pub(super) type HeaderNames = &'static [(Property, &'static str)];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Message {
    /// The subject that the message arrived on; set only on received messages.
    pub subject: String,
    pub body: String,
    pub properties: BTreeMap<Property, Vec<u8>>,
    pub headers: Vec<(String, Vec<u8>)>,
    pub redelivered: bool,
}

impl Message {
    #[must_use]
    pub fn new(body: impl Into<String>) -> Self {
        Self {
            body: body.into(),
            ..Self::default()
        }
    }

    #[must_use]
    pub fn with(mut self, property: Property, value: impl AsRef<[u8]>) -> Self {
        self.set(property, value);
        self
    }

    #[must_use]
    pub fn with_header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_owned(), value.into()));
        self
    }

    /// A property as text.
    #[must_use]
    pub fn get(&self, property: Property) -> Option<String> {
        self.properties.get(&property).map(|value| super::text(value))
    }

    pub(super) fn set(&mut self, property: Property, value: impl AsRef<[u8]>) {
        self.properties.insert(property, value.as_ref().to_vec());
    }

    pub(super) fn wire_headers(&self, names: HeaderNames) -> Vec<(&str, &[u8])> {
        let properties = names
            .iter()
            .filter_map(|(property, name)| Some((*name, &self.properties.get(property)?[..])));
        let headers = self.headers.iter().map(|(name, value)| (&name[..], &value[..]));
        properties.chain(headers).collect()
    }

    pub(super) fn text_headers(&self, names: HeaderNames) -> anyhow::Result<Vec<(&str, &str)>> {
        let headers = self.wire_headers(names).into_iter();
        headers
            .map(|(name, value)| Ok((name, str::from_utf8(value)?)))
            .collect()
    }

    pub(super) fn add_wire_header(&mut self, names: HeaderNames, name: &str, value: &[u8]) {
        match names.iter().find(|(_, known)| *known == name) {
            Some((property, _)) if !self.properties.contains_key(property) => self.set(*property, value),
            _ => self.headers.push((name.to_owned(), value.to_vec())),
        }
    }
}
