//! A check of untrusted JSON before serde_json builds a `Value` from it.
//!
//! If an object starts with serde_json's reserved `RawValue` key, the parser replaces it with the JSON in that key's string, and
//! restarts its depth limit there. A document could then disguise its content, or overflow the stack.

const RESERVED_KEY: &[u8] = b"$serde_json::private::RawValue";

/// Parses untrusted JSON. Use it instead of `serde_json::from_slice` for any type that may contain a `Value`.
pub fn from_slice<'a, T: serde::Deserialize<'a>>(json: &'a [u8]) -> serde_json::Result<T> {
    check_keys(json).map_err(serde::de::Error::custom)?;
    serde_json::from_slice(json)
}

/// Rejects a document that contains serde_json's reserved object key, however it is escaped.
pub fn check_keys(json: &[u8]) -> Result<(), &'static str> {
    let mut strings = (0..json.len()).filter(|at| json[*at] == b'"');
    let is_reserved = |at: usize| {
        let after = RESERVED_KEY.iter().try_fold(&json[at + 1..], strip_character);
        after
            .and_then(|rest| rest.strip_prefix(b"\""))
            .is_some_and(|rest| rest.trim_ascii_start().starts_with(b":"))
    };
    if strings.any(is_reserved) {
        Err("the key $serde_json::private::RawValue is reserved")
    } else {
        Ok(())
    }
}

fn strip_character<'a>(text: &'a [u8], character: &u8) -> Option<&'a [u8]> {
    text.strip_prefix(&[*character]).or_else(|| {
        let (digits, rest) = text.strip_prefix(br"\u00")?.split_at_checked(2)?;
        (u8::from_str_radix(str::from_utf8(digits).ok()?, 16) == Ok(*character)).then_some(rest)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_key_is_refused() {
        for (json, is_accepted) in [
            (r#"[{"$serde_json::private::RawValue":"1"}]"#, false),
            (r#"{"\u0024serde_json\u003a\u003Aprivate::RawValue" :"1"}"#, false),
            (r#"{"a":"$serde_json::private::RawValue"}"#, true),
            (r#"{"a":"{\"$serde_json::private::RawValue\":1}"}"#, true),
            (r#"{"\u002"#, true),
            (r#"""#, true),
        ] {
            assert_eq!(check_keys(json.as_bytes()).is_ok(), is_accepted, "{json}");
        }
        assert!(from_slice::<serde_json::Value>(br#"{"$serde_json::private::RawValue":"1"}"#).is_err());
    }
}
