//! Validation and matching of subjects and filters.
//!
//! A subject is a list of dot-separated tokens. A filter may contain `*` (one token) and end with `>` (one or more tokens).
//! Comparison is bytewise.

pub const SEPARATOR: u8 = b'.';

#[inline]
pub fn tokens(subject: &[u8]) -> impl Iterator<Item = &[u8]> + Clone {
    subject.split(|&byte| byte == SEPARATOR)
}

/// Whether a filter is [insertable](is_insertable) and free of whitespace.
pub fn is_valid_filter(filter: &[u8]) -> bool {
    if filter
        .iter()
        .any(|byte| matches!(byte, b' ' | b'\t' | b'\r' | b'\n' | 0x0c))
    {
        return false;
    }
    is_insertable(filter)
}

/// Maximum tokens per filter, since the trie recurses once per token.
pub const MAX_TOKENS: usize = 2048;

/// Whether a filter can be stored in a trie: no empty token, `>` only at the end, and at most [`MAX_TOKENS`] tokens.
pub fn is_insertable(filter: &[u8]) -> bool {
    let mut after_full_wildcard = false;
    for (index, token) in tokens(filter).enumerate() {
        if index >= MAX_TOKENS || token.is_empty() || after_full_wildcard {
            return false;
        }
        after_full_wildcard = token == b">";
    }
    true
}

/// Whether the subject is a valid filter without wildcards.
pub fn is_valid_literal(subject: &[u8]) -> bool {
    is_valid_filter(subject) && is_literal(subject)
}

/// Whether the subject or filter is in a namespace that carries the broker's own state and deliveries. Clients can neither
/// publish nor subscribe there, and a leading wildcard does not match it.
#[inline]
pub fn is_internal(subject: &[u8]) -> bool {
    subject.first() == Some(&b'$') && tokens(subject).next().is_some_and(crate::reserved::is_namespace)
}

/// Splits a subject below a queue, such as `$QUEUE.jobs.priority.2`, into the queue's subject and the rest.
pub(crate) fn split_at_queue(subject: &[u8]) -> Option<(&[u8], &[u8])> {
    const PREFIX: &[u8] = b"$QUEUE.";
    let name = subject
        .strip_prefix(PREFIX)?
        .iter()
        .position(|&byte| byte == SEPARATOR)?;
    Some(subject.split_at(PREFIX.len() + name))
}

/// The original subject of a message that a durable subscription's queue has collected.
#[inline]
pub(crate) fn collected_topic(subject: &[u8]) -> Option<&[u8]> {
    split_at_queue(subject)?.1.strip_prefix(b".topic.")
}

/// The subject of the broker's requests to an auth callout service.
pub const AUTH_CALLOUT: &str = "$SYS.REQ.USER.AUTH";

/// Whether only the broker publishes to the subject. That includes a queue's copies of topic messages, and delay queues.
#[inline]
pub fn is_reserved(subject: &[u8]) -> bool {
    subject.first() == Some(&b'$')
        && (is_internal(subject)
            || subject.starts_with(b"$QUEUE.amq%2Edelay%2E")
            || subject == AUTH_CALLOUT.as_bytes()
            || collected_topic(subject).is_some())
}

/// Prefix of the subjects on which a client sends an archive with password hashes.
pub const PRIVATE_UPLOAD_PREFIX: &str = "$MAINSTEM.RESTORE.";

/// Whether the subject is [`PRIVATE_UPLOAD_PREFIX`] and an ID. It is [internal](is_internal), so nobody can subscribe to it, but
/// as an exception unrestricted clients may publish to it.
#[inline]
pub fn is_private_upload(subject: &[u8]) -> bool {
    let id = subject.strip_prefix(PRIVATE_UPLOAD_PREFIX.as_bytes());
    id.is_some_and(|id| !id.is_empty() && id.iter().all(u8::is_ascii_alphanumeric))
}

/// Whether the subject is one of nats-server's server-to-server subjects, which no client may publish to.
pub fn is_between_servers(subject: &[u8]) -> bool {
    subject.starts_with(b"_GR_.") || subject.starts_with(b"$GNR.") || subject.starts_with(b"$NRG.")
}

/// Whether only servers may use this reply subject. It would let a client forge responses and acknowledgements.
pub fn is_reserved_reply(reply: &[u8]) -> bool {
    [&b"_R_."[..], b"$JS.ACK.", b"_GR_."]
        .iter()
        .any(|prefix| reply.len() > prefix.len() && reply.starts_with(prefix))
        || reply == b"_R_."
        || is_reserved(reply)
}

/// Whether the subject is a client's inbox, including those with a prefix such as `_INBOX_alice`.
pub fn is_inbox(subject: &[u8]) -> bool {
    subject.starts_with(b"_INBOX")
}

/// Prefix of a reply subject that carries a correlation ID: `_CORRELATED.<encoded ID>.<real subject>`.
pub const CORRELATED_PREFIX: &[u8] = b"_CORRELATED.";

/// Splits a subject that starts with [`CORRELATED_PREFIX`] into the encoded ID and the real subject.
#[inline]
pub fn split_correlated(subject: &[u8]) -> Option<(&[u8], &[u8])> {
    let rest = subject.strip_prefix(CORRELATED_PREFIX)?;
    let end = rest.iter().position(|&byte| byte == SEPARATOR)?;
    Some((&rest[..end], &rest[end + 1..]))
}

/// Whether no token is a wildcard.
pub fn is_literal(subject: &[u8]) -> bool {
    tokens(subject).all(|token| token != b"*" && token != b">")
}

/// Whether a subject, which has no wildcards, matches a filter.
#[inline]
pub fn matches(subject: &[u8], filter: &[u8]) -> bool {
    let mut subject = tokens(subject);
    for token in tokens(filter) {
        let Some(given) = subject.next() else { return false };
        match token {
            b">" => return true,
            b"*" => {}
            _ if token != given => return false,
            _ => {}
        }
    }
    subject.next().is_none()
}

/// Whether `wide` matches every subject that `narrow` does.
pub fn is_subset(narrow: &[u8], wide: &[u8]) -> bool {
    let mut narrow = tokens(narrow);
    for wide in tokens(wide) {
        let Some(token) = narrow.next() else { return false };
        match wide {
            b">" => return true,
            b"*" if token == b">" => return false,
            b"*" => {}
            _ if token != wide => return false,
            _ => {}
        }
    }
    narrow.next().is_none()
}

/// Whether some subject matches both filters.
pub fn collide(one: &[u8], other: &[u8]) -> bool {
    let mut ones = tokens(one);
    let mut others = tokens(other);
    loop {
        match (ones.next(), others.next()) {
            (None, None) => return true,
            (None, Some(_)) | (Some(_), None) => return false,
            (Some(b">"), Some(_)) | (Some(_), Some(b">")) => return true,
            (Some(a), Some(b)) if a != b && a != b"*" && b != b"*" => return false,
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validity() {
        for good in ["a", "a.b", "a.*", "a.>", ">", "*", "a*", "a.b>"] {
            assert!(is_valid_filter(good.as_bytes()), "{good}");
        }
        for bad in ["", ".", "a.", ".a", "a..b", ">.a", "a.>.b", "a b", "a\tb"] {
            assert!(!is_valid_filter(bad.as_bytes()), "{bad}");
        }
        assert!(is_valid_literal(b"a.b*"));
        assert!(!is_valid_literal(b"a.*"));
    }

    #[test]
    fn subsets_and_collisions() {
        for (narrow, wide, subset, both) in [
            ("a.b", "a.b", true, true),
            ("a.b", "a.*", true, true),
            ("a.b", ">", true, true),
            ("a.*", "a.b", false, true),
            ("a.>", "a.*", false, true),
            ("a.*", "a.>", true, true),
            ("a", "a.>", false, false),
            ("a.b.c", "a.*", false, false),
            ("*.b", "a.*", false, true),
            ("x", "y", false, false),
        ] {
            assert_eq!(
                is_subset(narrow.as_bytes(), wide.as_bytes()),
                subset,
                "{narrow} in {wide}"
            );
            assert_eq!(
                collide(narrow.as_bytes(), wide.as_bytes()),
                both,
                "{narrow} and {wide}"
            );
        }
    }
}
