//! Masks the parts of JetStream messages that differ between runs, for use in transcripts.
//!
//! JSON fields are sorted alphabetically. Times become `<time>` or `<ns>`, generated names `<id>`, the server ID `<server>`, its
//! version `<2.14.x>`, and details of JSON errors `<detail>`. Sizes depend on those values, so they become `<size>`.

use serde_json::Value;

use super::escape::escape;

/// Smallest number treated as a timestamp: 2020-01-01 in Unix nanoseconds.
const MIN_TIMESTAMP_NS: u64 = 1_577_836_800_000_000_000;

/// Prefix of an error whose remaining text depends on the server's JSON library.
const INVALID_JSON_PREFIX: &str = "invalid JSON: ";

/// Renders a MSG or HMSG as a masked transcript line; `None` for any other message.
#[must_use]
pub fn describe(bytes: &[u8]) -> Option<String> {
    let end = bytes.windows(2).position(|pair| pair == b"\r\n")?;
    let line = std::str::from_utf8(&bytes[..end]).ok()?;
    let body = bytes[end + 2..].strip_suffix(b"\r\n")?;
    let mut words: Vec<String> = line
        .split_ascii_whitespace()
        .map(|word| mask_tokens(word, '.'))
        .collect();
    let sizes = match words.first()?.as_str() {
        "MSG" => 1,
        "HMSG" => 2,
        _ => return None,
    };
    let header_len = match sizes {
        1 => 0,
        _ => words.get(words.len() - 2)?.parse().ok()?,
    };
    let headers = mask_headers(&escape(body.get(..header_len)?));
    let payload = body.get(header_len..)?;
    let json = serde_json::from_slice(payload).ok().filter(Value::is_object);
    let hides_sizes = json.is_some() || headers.contains("<time>");
    let shown = match json {
        Some(mut value) => {
            mask(&mut value);
            escape(value.to_string().as_bytes())
        }
        None => escape(payload),
    };
    if hides_sizes {
        let first = words.len() - sizes;
        words[first..].fill("<size>".to_owned());
    }
    Some(format!("{}\\r\\n{headers}{shown}\\r\\n", words.join(" ")))
}

fn mask(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            // Mirroring and sourcing start in the background, so their state in a create or update response depends on timing.
            let is_change = fields
                .get("type")
                .and_then(Value::as_str)
                .is_some_and(|kind| kind.ends_with("_create_response") || kind.ends_with("_update_response"));
            if is_change
                && fields
                    .get("config")
                    .is_some_and(|config| config["mirror"].is_object() || config["sources"].is_array())
            {
                fields.retain(|name, _| !matches!(name.as_str(), "mirror" | "sources" | "state"));
            }
            for (name, value) in fields {
                match value.as_str() {
                    Some(text)
                        if matches!(name.as_str(), "id" | "pinned_id" | "pinned_client_id")
                            && is_generated_id(text) =>
                    {
                        *value = "<id>".into()
                    }
                    None if matches!(name.as_str(), "active" | "pause_remaining") && value.is_u64() => {
                        *value = "<ns>".into()
                    }
                    None if name == "lag" => *value = "<lag>".into(),
                    _ => mask(value),
                }
            }
        }
        Value::Array(values) => values.iter_mut().for_each(mask),
        Value::String(text) => {
            if text.starts_with(INVALID_JSON_PREFIX) {
                *text = format!("{INVALID_JSON_PREFIX}<detail>");
            } else if let Some(word) = placeholder(text) {
                *text = word.to_owned();
            }
        }
        Value::Number(number)
            if number.as_u64().is_some_and(|number| number >= MIN_TIMESTAMP_NS) && !is_unlimited(number) =>
        {
            *value = "<ns>".into();
        }
        _ => {}
    }
}

/// Returns whether the number is so large that it means "unlimited".
fn is_unlimited(number: &serde_json::Number) -> bool {
    number.as_u64().is_none_or(|number| number >= u64::MAX / 4)
}

fn is_generated_id(text: &str) -> bool {
    text.len() == 22 && text.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

fn placeholder(text: &str) -> Option<&'static str> {
    let bytes = text.as_bytes();
    let is_time = bytes.len() >= 20 && bytes[4] == b'-' && bytes[10] == b'T' && bytes.ends_with(b"Z");
    match text {
        // Go's zero time, meaning "never", is the same in every run.
        "0001-01-01T00:00:00Z" => None,
        _ if is_time => Some("<time>"),
        _ if text.starts_with("2.14.") => Some("<2.14.x>"),
        _ if is_timestamp_ns(text) => Some("<ns>"),
        _ if text.starts_with("$JS.SNAPSHOT.RESTORE.") => Some("$JS.SNAPSHOT.RESTORE.<id>"),
        _ if text.len() == 56 && text.starts_with('N') => Some("<server>"),
        _ => None,
    }
}

fn is_timestamp_ns(text: &str) -> bool {
    text.len() == 19 && text.parse::<u64>().is_ok_and(|number| number >= MIN_TIMESTAMP_NS)
}

fn mask_tokens(text: &str, separator: char) -> String {
    let token = |token| placeholder(token).unwrap_or(token);
    let tokens: Vec<&str> = text.split(separator).map(token).collect();
    tokens.join(&separator.to_string())
}

/// Masks the values in an already escaped header block.
fn mask_headers(block: &str) -> String {
    let lines: Vec<String> = block
        .split("\\r\\n")
        .map(|line| match line.strip_prefix("Nats-Pin-Id: ") {
            Some(id) if is_generated_id(id) => "Nats-Pin-Id: <id>".to_owned(),
            _ => mask_tokens(line, ' '),
        })
        .collect();
    lines.join("\\r\\n")
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn variable_parts_of_a_delivery_become_placeholders() {
        let json =
            br#"{"b":"2026-11-21T10:00:00.5Z","a":[1,1795000000000000000],"never":"0001-01-01T00:00:00Z"}"#;
        let message = [format!("MSG r 1 {}\r\n", json.len()).as_bytes(), json, b"\r\n"].concat();
        assert_eq!(
            describe(&message).unwrap(),
            r#"MSG r 1 <size>\r\n{"a":[1,"<ns>"],"b":"<time>","never":"0001-01-01T00:00:00Z"}\r\n"#
        );
        assert_eq!(
            describe(b"MSG s.a 1 $JS.ACK.s.c.1.1.1.1795000000000000000.0 2\r\nhi\r\n").unwrap(),
            "MSG s.a 1 $JS.ACK.s.c.1.1.1.<ns>.0 2\\r\\nhi\\r\\n"
        );
        let head = "NATS/1.0\r\nNats-Time-Stamp: 2026-11-21T10:00:00Z\r\n\r\n";
        let message = format!("HMSG r 1 {} {}\r\n{head}hi\r\n", head.len(), head.len() + 2);
        assert_eq!(
            describe(message.as_bytes()).unwrap(),
            "HMSG r 1 <size> <size>\\r\\nNATS/1.0\\r\\nNats-Time-Stamp: <time>\\r\\n\\r\\nhi\\r\\n"
        );
        assert_eq!(describe(b"PONG\r\n"), None);
    }
}
