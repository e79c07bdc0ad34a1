//! Maps the routing and binding keys of `amq.topic` to subjects.

use mainstem_core::account::Account;
use mainstem_core::address;
use mainstem_core::imports::{Mapped, seed_of};
use mainstem_record::Origin;
use mainstem_routing::Message;

/// The exchange whose keys are subjects.
pub const EXCHANGE: &str = "amq.topic";

/// The subject of a routing key.
pub fn subject_of(key: &[u8]) -> Vec<u8> {
    let mut subject = Vec::with_capacity(key.len());
    address::dotted_to_subject(key, &mut subject);
    subject
}

/// The subject by which spans and sampling rules know a publish: that of its queue or its `amq.topic` key, or else its key below
/// the subject of its exchange.
pub fn published_subject(exchange: &str, key: &[u8]) -> Vec<u8> {
    match exchange {
        "" => crate::subject_of(&String::from_utf8_lossy(key)).into_bytes(),
        EXCHANGE => subject_of(key),
        _ if key.is_empty() => crate::names::subject_of_exchange(exchange).into_bytes(),
        _ => [
            crate::names::subject_of_exchange(exchange).into_bytes(),
            subject_of(key),
        ]
        .join(&b'.'),
    }
}

/// Applies the account's mappings to the routing key of a publish to `amq.topic`. The result is a routing key again. Messages
/// with the same `id`, unless it is empty, get the same one.
pub fn map_key(account: &Account, key: &[u8], id: &[u8]) -> Mapped {
    match account.map(&subject_of(key), (!id.is_empty()).then(|| seed_of(id))) {
        Mapped::To(subject) => {
            let mut key = Vec::with_capacity(subject.len());
            address::subject_to_dotted(&subject, &mut key);
            Mapped::To(key)
        }
        other => other,
    }
}

/// The subject of a message that an exchange has routed to `amq.topic`; `None` if it is reserved.
pub fn routed_subject(key: &[u8]) -> Option<Vec<u8>> {
    Some(subject_of(key)).filter(|subject| !is_reserved(subject))
}

/// The subjects of a message that an exchange has routed to `amq.topic`.
#[derive(Debug, Default)]
pub struct Subjects {
    /// The subject of its routing key.
    pub original: Option<Vec<u8>>,
    /// The subjects of its `CC` and `BCC` keys that may have receivers other than queues.
    pub copies: Vec<Vec<u8>>,
}

impl Subjects {
    pub fn count(&self) -> usize {
        usize::from(self.original.is_some()) + self.copies.len()
    }

    /// A message for each subject, without content.
    pub fn messages(&self) -> impl Iterator<Item = Message<'_>> + Send {
        let original = self.original.as_deref().map(|subject| message(subject, false));
        original
            .into_iter()
            .chain(self.copies.iter().map(|subject| message(subject, true)))
    }
}

pub(crate) fn message(subject: &[u8], is_carbon_copy: bool) -> Message<'_> {
    Message {
        origin: Origin::AMQP,
        subject,
        from_exchange: true,
        is_carbon_copy,
        ..Message::default()
    }
}

/// The message ID for one of [`Subjects::messages`]. Each is distinct, so that a stream that captures several does not drop them
/// as duplicates.
pub fn message_id(original: &[u8], message: &Message<'_>) -> Vec<u8> {
    if message.is_carbon_copy && !original.is_empty() {
        [original, b" ", message.subject].concat()
    } else {
        original.to_vec()
    }
}

/// The subject filters for a binding key, where `*` is one word and `#` is zero or more. If a `#` is not last, the filters match
/// more than the key does.
pub fn filters_of(key: &[u8]) -> Vec<Vec<u8>> {
    let mut filter = Vec::new();
    for (at, word) in key.split(|&byte| byte == b'.').enumerate() {
        let before = filter.clone();
        if at > 0 {
            filter.push(b'.');
        }
        match word {
            b"#" => {
                filter.push(b'>');
                // `#` also matches zero words.
                return (at > 0).then_some(before).into_iter().chain([filter]).collect();
            }
            b"*" => filter.push(b'*'),
            word => address::dotted_to_subject(word, &mut filter),
        }
    }
    vec![filter]
}

/// Whether only servers may publish to the subject.
pub fn is_reserved(subject: &[u8]) -> bool {
    subject.starts_with(b"$") || subject.starts_with(b"_GR_.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binding_keys_map_to_subject_filters() {
        for (key, expected) in [
            ("a.b", "a.b"),
            ("a.*.c", "a.*.c"),
            ("#", ">"),
            ("a.#", "a a.>"),
            ("a.#.b", "a a.>"),
            ("a b.x", "a%20b.x"),
        ] {
            let filters: Vec<_> = filters_of(key.as_bytes())
                .iter()
                .map(|filter| String::from_utf8_lossy(filter).into_owned())
                .collect();
            assert_eq!(filters.join(" "), expected);
        }
    }
}
