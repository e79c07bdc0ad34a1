//! The input is a schema, optionally followed by a NUL and data. It is also tried as a binary Protobuf descriptor.

#![no_main]

use base64::prelude::{BASE64_STANDARD, Engine};
use mainstem_schema::{Format, Policy, Schema};

libfuzzer_sys::fuzz_target!(|input: &[u8]| {
    let mut parts = input.splitn(2, |byte| *byte == 0);
    let text = String::from_utf8_lossy(parts.next().unwrap_or_default());
    let data = parts.next().unwrap_or_default();
    for format in Format::ALL {
        exercise(format, &text, data);
    }
    exercise(Format::Protobuf, &BASE64_STANDARD.encode(input), data);
});

fn exercise(format: Format, text: &str, data: &[u8]) {
    let Ok(schema) = Schema::parse(format, text, &[]).map(Schema::with_format_checks) else {
        return;
    };
    let stored = Schema::parse(format, schema.text(), &[]).expect("the canonical text parses");
    let _ = (
        stored.incompatibility(&schema, Policy::Strict),
        schema.normalized(),
        schema.serialized(),
    );
    let framed = [&[0; 5], data].concat();
    let shown = schema.decode_readable(&framed).unwrap_or_default();
    for text in [shown.as_bytes(), data] {
        if let Ok(value) = serde_json::from_slice(text) {
            let _ = schema.encode_readable(1, &value, text);
        }
    }
    let decoded = schema.decode(&framed);
    for value in decoded
        .into_iter()
        .chain(serde_json::from_slice::<serde_json::Value>(data))
    {
        let _ = schema.encode(1, &value);
    }
}
