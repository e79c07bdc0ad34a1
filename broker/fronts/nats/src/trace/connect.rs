//! Redacts secrets from CONNECT for logging.

use std::fmt;

use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, Visitor};
use serde_json::Value;

const REDACTED: &str = "[REDACTED]";

/// Returns CONNECT's JSON with secrets redacted. Invalid JSON is redacted entirely, since its secrets cannot be delimited.
pub(super) fn without_secrets(json: &[u8]) -> String {
    let Ok(Fields(fields)) = mainstem_text::json::from_slice(json) else {
        return REDACTED.to_owned();
    };
    let redacted = fields.into_iter().map(|(name, value)| {
        let value = if is_secret(&name) || value.is_object() || value.is_array() {
            Value::from(REDACTED)
        } else {
            value
        };
        format!("{}:{value}", Value::from(name))
    });
    format!("{{{}}}", redacted.collect::<Vec<_>>().join(","))
}

fn is_secret(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let is_named = matches!(name.as_str(), "sig" | "proxy_sig" | "nkey" | "jwt");
    is_named || name.starts_with("pass") || name.starts_with("auth_token")
}

/// A JSON object's fields in order, including duplicates.
struct Fields(Vec<(String, Value)>);

impl<'de> Deserialize<'de> for Fields {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct InOrder;
        impl<'de> Visitor<'de> for InOrder {
            type Value = Fields;

            fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                out.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Fields, A::Error> {
                let mut fields = Vec::new();
                while let Some(field) = map.next_entry()? {
                    fields.push(field);
                }
                Ok(Fields(fields))
            }
        }
        deserializer.deserialize_map(InOrder)
    }
}

#[cfg(test)]
mod tests {
    use super::without_secrets;

    #[test]
    fn secrets_are_redacted_whatever_their_type_or_content() {
        for (json, redacted) in [
            (
                r#"{"verbose":false,"user":"u","pass":"se,}cr\"et","protocol":1}"#,
                r#"{"verbose":false,"user":"u","pass":"[REDACTED]","protocol":1}"#,
            ),
            (
                r#"{ "Password": "a", "AUTH_TOKEN": 7, "sig": "b", "nkey": "c" }"#,
                r#"{"Password":"[REDACTED]","AUTH_TOKEN":"[REDACTED]","sig":"[REDACTED]","nkey":"[REDACTED]"}"#,
            ),
            (
                r#"{"pass":"a","pass":"b","user":{"pass":"c"}}"#,
                r#"{"pass":"[REDACTED]","pass":"[REDACTED]","user":"[REDACTED]"}"#,
            ),
            (r#"{"pass":"a"#, "[REDACTED]"),
            ("{}", "{}"),
        ] {
            assert_eq!(without_secrets(json.as_bytes()), redacted, "{json}");
        }
    }
}
