//! Charges the parsed form of JSON, which can take a hundred times the memory of its text, to the node's budget.

use mainstem_core::budget::{Charge, ChargeError};

/// Estimated size of a nonempty JSON object, which allocates at least one B-tree node.
const OBJECT_BYTES: usize = 640;
const ARRAY_BYTES: usize = 128;
/// Estimated size of an element, key or member value, assuming a half-full container.
const VALUE_BYTES: usize = 64;
/// Multiplier for the copies and conversions that handlers make of parsed values.
const COPY_FACTOR: usize = 2;
/// Parsed JSON up to this size is not charged, so that only `max_body` limits a body that is mostly text.
const MAX_UNCHARGED_BYTES: usize = 64 << 10;

/// Sets `charge` to cover `text` and the `serde_json::Value` that will be parsed from it.
///
/// # Errors
/// Other requests hold the memory, or the budget is too small.
pub fn charge_json(charge: &mut Charge, text: &[u8]) -> Result<(), ChargeError> {
    let bytes = COPY_FACTOR * estimate_parsed_bytes(text);
    if bytes > MAX_UNCHARGED_BYTES {
        charge.try_set(text.len() + bytes)?;
    }
    Ok(())
}

/// An estimate of the parsed size without the contents of strings. The text need not be valid.
fn estimate_parsed_bytes(mut text: &[u8]) -> usize {
    let mut bytes = 0;
    while let [byte, rest @ ..] = text {
        text = rest;
        match byte {
            b'"' => text = after_string(rest),
            b'{' if rest.first() != Some(&b'}') => bytes += OBJECT_BYTES,
            b'[' => bytes += ARRAY_BYTES,
            b',' | b':' => bytes += VALUE_BYTES,
            _ => {}
        }
    }
    bytes
}

fn after_string(mut text: &[u8]) -> &[u8] {
    while let Some(index) = memchr::memchr2(b'"', b'\\', text) {
        if text[index] == b'"' {
            return &text[index + 1..];
        }
        text = text.get(index + 2..).unwrap_or_default();
    }
    &[]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn structure_counts_and_the_contents_of_strings_do_not() {
        assert_eq!(estimate_parsed_bytes(br#""[{,:\"[{,:\\""#), 0);
        assert_eq!(estimate_parsed_bytes(br#""[{\"#), 0);
        assert_eq!(
            estimate_parsed_bytes(br#"["\\",{"a":{}}]"#),
            ARRAY_BYTES + OBJECT_BYTES + 2 * VALUE_BYTES
        );
    }
}
