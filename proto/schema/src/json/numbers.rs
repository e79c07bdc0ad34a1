//! Parsing and printing JSON without rounding. A [`Value`] holds only 64-bit numbers, so here each of its numbers is an index
//! into a table of the original literals.

use serde::de::IgnoredAny;
use serde_json::{Number, Value};

use super::Decimal;
use crate::parse_value;

/// The number literals of one or more documents.
#[derive(Default)]
pub struct Numbers<'a> {
    literals: Vec<&'a str>,
    /// Whether an object had a duplicate key. The last value wins.
    pub has_duplicate_keys: bool,
}

impl<'a> Numbers<'a> {
    /// Parses a document, replacing each number with an index into this table. serde_json limits depth to 128, and sorts keys.
    pub fn parse(&mut self, text: &'a str) -> serde_json::Result<Value> {
        serde_json::from_str::<IgnoredAny>(text)?;
        let mut indexed = Vec::with_capacity(text.len());
        let mut bytes = text.bytes().enumerate().peekable();
        let mut is_in_string = false;
        let mut keys = 0;
        while let Some((start, byte)) = bytes.next() {
            if !is_in_string && matches!(byte, b'-' | b'0'..=b'9') {
                let mut end = start;
                while let Some((at, _)) = bytes.next_if(|(_, byte)| b"0123456789+-.eE".contains(byte)) {
                    end = at;
                }
                serde_json::to_writer(&mut indexed, &self.literals.len())?;
                self.literals.push(&text[start..=end]);
                continue;
            }
            indexed.push(byte);
            match byte {
                b'"' => is_in_string = !is_in_string,
                b'\\' => indexed.extend(bytes.next().map(|(_, byte)| byte)),
                b':' if !is_in_string => keys += 1,
                _ => {}
            }
        }
        let value = parse_value(indexed)?;
        self.has_duplicate_keys |= count_keys(&value) < keys;
        Ok(value)
    }

    pub fn literal(&self, value: &Value) -> Option<&'a str> {
        self.literals.get(value.as_u64()? as usize).copied()
    }

    pub fn get(&self, value: &Value) -> Option<Decimal> {
        self.literal(value).map(Decimal::new)
    }

    /// The total length of the literals in a value, which can be far more than that of its canonical text.
    pub fn literal_bytes(&self, value: &Value) -> usize {
        match value {
            Value::Array(items) => items.iter().map(|item| self.literal_bytes(item)).sum(),
            Value::Object(object) => object.values().map(|member| self.literal_bytes(member)).sum(),
            _ => self.literal(value).map_or(0, str::len),
        }
    }

    /// Prints JSON with the numbers as they were written.
    pub fn print(&self, value: &Value) -> String {
        self.print_with(value, str::to_owned)
    }

    /// Prints canonical JSON, which is the same for equal values such as 1 and 1.0.
    pub fn canonical(&self, value: &Value) -> String {
        self.print_with(value, |literal| Decimal::new(literal).to_string())
    }

    /// Prints JSON as serde_json does, but without rounding numbers. Schema GUIDs depend on this format, so it must not change.
    pub fn normalized(&self, value: &Value) -> String {
        self.print_with(value, |literal| {
            let exact = Decimal::new(literal);
            let rounded = literal.parse::<Number>().ok().map(|number| number.to_string());
            rounded
                .filter(|text| Decimal::new(text) == exact)
                .unwrap_or_else(|| exact.to_string())
        })
    }

    fn print_with(&self, value: &Value, number: fn(&str) -> String) -> String {
        let mut out = String::new();
        self.write(value, number, &mut out);
        out
    }

    fn write(&self, value: &Value, number: fn(&str) -> String, out: &mut String) {
        match value {
            Value::Array(items) => {
                out.push('[');
                for (index, item) in items.iter().enumerate() {
                    out.extend((index > 0).then_some(','));
                    self.write(item, number, out);
                }
                out.push(']');
            }
            Value::Object(object) => {
                out.push('{');
                for (index, (key, member)) in object.iter().enumerate() {
                    out.extend((index > 0).then_some(','));
                    *out += &Value::from(key.as_str()).to_string();
                    out.push(':');
                    self.write(member, number, out);
                }
                out.push('}');
            }
            _ => *out += &self.literal(value).map_or_else(|| value.to_string(), number),
        }
    }
}

fn count_keys(value: &Value) -> usize {
    match value {
        Value::Array(items) => items.iter().map(count_keys).sum(),
        Value::Object(object) => object.len() + object.values().map(count_keys).sum::<usize>(),
        _ => 0,
    }
}
