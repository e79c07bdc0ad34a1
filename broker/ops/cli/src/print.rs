//! Output formatting for CLI commands. All functions escape control characters.

use std::fmt::Write as _;
use std::io::Write;

use anyhow::Result;
use async_nats::jetstream::kv::{Entry, Operation};
use serde_json::{Value, json};

pub use crate::escape::cell as text;
use crate::message::{StoredMessage, put_headers, put_text_and_bytes, rfc3339};
use crate::{escape, output};

/// Formats an array as a comma-separated list.
pub fn list(value: &Value) -> String {
    let items = value.as_array().map(Vec::as_slice).unwrap_or_default();
    items.iter().map(text).collect::<Vec<_>>().join(", ")
}

/// Formats a value as escaped text; `None` becomes `-`.
pub fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| escape::text(&value.to_string()))
}

/// Formats a stream's limit with `show`; 0 and -1 become `none`.
pub fn limit(limit: i64, show: fn(&Value) -> String) -> String {
    if limit > 0 {
        show(&limit.into())
    } else {
        "none".to_owned()
    }
}

/// Formats a count with the words that agree with it: `1 stream was`, `2 streams were`.
pub fn count(count: u64, one: &str, many: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { many })
}

/// Formats a byte count in the largest fitting binary unit, such as `1.5 KiB`.
pub fn bytes(value: &Value) -> String {
    value
        .as_u64()
        .map_or_else(|| text(value), |bytes| bytesize::ByteSize(bytes).to_string())
}

/// Formats nanoseconds as `1d2h3m4.5s`.
pub fn duration(value: &Value) -> String {
    let Some(mut ns) = value.as_u64() else {
        return text(value);
    };
    const SECOND: u64 = 1_000_000_000;
    let mut out = String::new();
    for (unit, size) in [("d", 86_400 * SECOND), ("h", 3_600 * SECOND), ("m", 60 * SECOND)] {
        if ns >= size {
            // Writing to a string cannot fail.
            let _ = write!(out, "{}{unit}", ns / size);
            ns %= size;
        }
    }
    if ns > 0 || out.is_empty() {
        let _ = write!(out, "{}s", ns as f64 / SECOND as f64);
    }
    out
}

pub fn json(value: &impl serde::Serialize) -> Result<()> {
    let text = escape::json(&serde_json::to_string_pretty(value)?);
    Ok(writeln!(output::stdout(), "{text}")?)
}

/// Prints a table, with each column as wide as its widest cell.
pub fn table(out: &mut impl Write, titles: &[&str], rows: Vec<Vec<String>>) -> Result<()> {
    let rows: Vec<Vec<String>> = rows
        .into_iter()
        .map(|row| row.iter().map(|cell| escape::text(cell)).collect())
        .collect();
    let width = |at: usize| {
        let cells = rows
            .iter()
            .filter_map(|row| row.get(at))
            .map(|cell| cell.chars().count());
        cells.chain([titles[at].len()]).max().unwrap_or_default()
    };
    let widths: Vec<usize> = (0..titles.len()).map(width).collect();
    let titles = titles.iter().map(|&title| title.to_owned()).collect();
    for row in std::iter::once(&titles).chain(&rows) {
        let cells = row
            .iter()
            .zip(&widths)
            .map(|(cell, width)| format!("{cell:width$}"));
        writeln!(out, "{}", cells.collect::<Vec<_>>().join("  ").trim_end())?;
    }
    Ok(())
}

/// Prints aligned name and value pairs, one per line.
pub fn pairs(rows: &[(&str, String)]) -> Result<()> {
    let width = rows.iter().map(|(name, _)| name.len()).max().unwrap_or_default();
    let mut out = output::stdout();
    for (name, value) in rows {
        writeln!(out, "{name:width$}  {}", escape::text(value))?;
    }
    Ok(())
}

/// Prints one line: `fields` if `as_json` is set, otherwise `text`. A closed pipe is an error, which ends a command that follows
/// messages.
pub fn line(as_json: bool, fields: &Value, text: &str) -> Result<()> {
    let line = if as_json {
        escape::json(&fields.to_string())
    } else {
        escape::text(text)
    };
    let mut out = std::io::stdout().lock();
    writeln!(out, "{line}")?;
    Ok(out.flush()?)
}

/// Prints a stream message on one line.
pub fn message(as_json: bool, message: &StoredMessage) -> Result<()> {
    let StoredMessage { seq, subject, .. } = message;
    let mut fields =
        json!({"seq": seq, "time_rfc3339": message.time_rfc3339, "subject": subject, "headers": null});
    if !message.headers.is_empty() {
        put_headers(&mut fields, &message.headers);
    }
    put_text_and_bytes(&mut fields, "payload", &message.payload);
    let payload = String::from_utf8_lossy(&message.payload);
    line(as_json, &fields, &format!("[{seq}] {subject}: {payload}"))
}

pub fn entry_json(entry: &Entry) -> Value {
    let mut fields = json!({
        "bucket": entry.bucket,
        "key": entry.key,
        "revision": entry.revision,
        "created_rfc3339": rfc3339(entry.created.unix_timestamp_nanos()),
        "operation": operation(entry.operation),
    });
    put_text_and_bytes(&mut fields, "value", &entry.value);
    fields
}

/// Prints a key-value entry on one line.
pub fn entry(as_json: bool, entry: &Entry) -> Result<()> {
    let Entry { revision, key, .. } = entry;
    let text = match entry.operation {
        Operation::Put => format!("[{revision}] {key}: {}", String::from_utf8_lossy(&entry.value)),
        other => format!("[{revision}] {key} {}", operation(other)),
    };
    line(as_json, &entry_json(entry), &text)
}

fn operation(operation: Operation) -> &'static str {
    match operation {
        Operation::Put => "put",
        Operation::Delete => "delete",
        Operation::Purge => "purge",
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn sizes_durations_and_lists_are_formatted() {
        assert_eq!(bytes(&json!(512)), "512 B");
        assert_eq!(bytes(&json!(1536)), "1.5 KiB");
        assert_eq!(duration(&json!(90_000_000_000_u64)), "1m30s");
        assert_eq!(duration(&json!(1_500_000_000)), "1.5s");
        assert_eq!(duration(&json!(0)), "0s");
        assert_eq!(list(&json!(["a", "b"])), "a, b");
        assert_eq!(text(&json!(null)), "-");
    }

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let mut out = Vec::new();
        let rows = vec![
            vec!["long name".to_owned(), "1".to_owned()],
            vec!["b".to_owned(), "22".to_owned()],
        ];
        table(&mut out, &["A", "B"], rows).unwrap();
        assert_eq!(
            String::from_utf8(out).unwrap(),
            "A          B\nlong name  1\nb          22\n"
        );
    }
}
