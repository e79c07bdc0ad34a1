//! The keys of `amq.topic` as subjects.

use mainstem_core::address;

/// The exchange whose keys are subjects.
pub const EXCHANGE: &str = "amq.topic";

/// The subject of a routing key.
pub fn subject_of(key: &[u8]) -> Vec<u8> {
    let mut subject = Vec::with_capacity(key.len());
    address::dotted_to_subject(key, &mut subject);
    subject
}

/// The subject of a message that an exchange has routed to `amq.topic`; `None` if it is reserved.
pub fn routed_subject(key: &[u8]) -> Option<Vec<u8>> {
    Some(subject_of(key)).filter(|subject| !is_reserved(subject))
}

/// The filters of a binding key: `*` is one word, `#` any number of them. Behind a `#` that is not at the end they match more than the
/// key does.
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
                // Also no word at all.
                return (at > 0).then_some(before).into_iter().chain([filter]).collect();
            }
            b"*" => filter.push(b'*'),
            word => address::dotted_to_subject(word, &mut filter),
        }
    }
    vec![filter]
}

/// Only servers publish there.
pub fn is_reserved(subject: &[u8]) -> bool {
    [&b"$"[..], b"_GR_.", b"_R_."]
        .iter()
        .any(|prefix| subject.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_as_filters() {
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
