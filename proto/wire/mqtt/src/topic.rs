//! Validation of topic names and filters.
//!
//! An invalid topic makes the packet malformed; 0x8F and 0x90 are for well-formed topics that the server refuses.

use crate::ProtocolError;
use crate::read::utf8;

/// Splits `$share/GROUP/FILTER` into group and filter. `None` if `filter` is not a valid shared subscription.
pub fn split_shared_filter(filter: &str) -> Option<(&str, &str)> {
    let (group, filter) = filter.strip_prefix("$share/")?.split_once('/')?;
    let is_well_formed = !group.is_empty() && !group.contains(['+', '#']) && !filter.is_empty();
    is_well_formed.then_some((group, filter))
}

/// Validates a topic name, which may be empty.
#[inline]
pub(crate) fn validate_name(bytes: &[u8]) -> Result<&str, ProtocolError> {
    // Without an early exit, the compiler can vectorize this loop.
    let is_bad = bytes
        .iter()
        .fold(false, |is_bad, byte| is_bad | matches!(byte, 0 | b'+' | b'#'));
    if is_bad {
        return Err(ProtocolError::malformed("a topic name has a wildcard or U+0000"));
    }
    utf8(bytes)
}

pub(crate) fn check_filter(filter: &str) -> Result<(), ProtocolError> {
    if !filter.starts_with("$share/") {
        return check_levels(filter);
    }
    let (_, filter) = split_shared_filter(filter).ok_or(ProtocolError::protocol(
        "shared subscription must have the form $share/NAME/FILTER",
    ))?;
    check_levels(filter)
}

fn check_levels(filter: &str) -> Result<(), ProtocolError> {
    if filter.is_empty() {
        return Err(ProtocolError::malformed("a topic filter is empty"));
    }
    let mut levels = filter.split('/').peekable();
    while let Some(level) = levels.next() {
        if level.len() > 1 && level.contains(['+', '#']) {
            return Err(ProtocolError::malformed(
                "wildcard must occupy an entire topic level",
            ));
        }
        if level == "#" && levels.peek().is_some() {
            return Err(ProtocolError::malformed(
                "wildcard # must be the last topic level",
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ReasonCode;

    #[test]
    fn names() {
        for good in ["a", "/", "a//b", "$SYS/x", " ", "*.>", "ö/\u{1}"] {
            assert_eq!(validate_name(good.as_bytes()), Ok(good));
        }
        for bad in ["+", "a/#", "a+", "a\0"] {
            assert!(validate_name(bad.as_bytes()).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn filters() {
        for good in [
            "a",
            "/",
            "#",
            "+",
            "/+",
            "+/+/#",
            "a/+/b",
            "$share",
            "$share/g/+/#",
            "$share/g//",
            "$shared/x",
        ] {
            assert_eq!(check_filter(good), Ok(()), "{good:?}");
        }
        for (bad, code) in [
            ("", ReasonCode::MALFORMED_PACKET),
            ("a#", ReasonCode::MALFORMED_PACKET),
            ("#/a", ReasonCode::MALFORMED_PACKET),
            ("a/b+/c", ReasonCode::MALFORMED_PACKET),
            ("++", ReasonCode::MALFORMED_PACKET),
            ("$share/g/a#", ReasonCode::MALFORMED_PACKET),
            ("$share/", ReasonCode::PROTOCOL_ERROR),
            ("$share/g", ReasonCode::PROTOCOL_ERROR),
            ("$share/g/", ReasonCode::PROTOCOL_ERROR),
            ("$share//a", ReasonCode::PROTOCOL_ERROR),
            ("$share/+/a", ReasonCode::PROTOCOL_ERROR),
        ] {
            assert_eq!(
                check_filter(bad).map_err(|error| error.code),
                Err(code),
                "{bad:?}"
            );
        }
    }

    #[test]
    fn shared_subscriptions() {
        assert_eq!(split_shared_filter("$share/g/a/#"), Some(("g", "a/#")));
        assert_eq!(split_shared_filter("$share/g//a"), Some(("g", "/a")));
        assert_eq!(split_shared_filter("a/$share/g/a"), None);
        assert_eq!(split_shared_filter("$share/g"), None);
    }
}
