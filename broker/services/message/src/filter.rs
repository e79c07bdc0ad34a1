//! Conversion of MQTT topic filters to the subjects of a permission.

use mainstem_core::address;

/// The subjects that an MQTT filter matches, or `None` if it is invalid. `a/#` includes `a`.
pub fn subjects_of_filter(filter: &str) -> Option<Vec<String>> {
    let mut tokens: Vec<String> = Vec::new();
    let mut levels = filter.split('/').peekable();
    while let Some(level) = levels.next() {
        match level {
            "#" if levels.peek().is_none() => {
                let parent = (!tokens.is_empty()).then(|| tokens.join("."));
                tokens.push(">".to_owned());
                return Some(parent.into_iter().chain([tokens.join(".")]).collect());
            }
            "+" => tokens.push("*".to_owned()),
            _ if level.contains(['+', '#']) => return None,
            _ => tokens.push(convert_text(level, address::to_token)),
        }
    }
    Some(vec![tokens.join(".")])
}

/// Applies one of the conversions in [`address`] to a string.
pub fn convert_text(text: &str, escape: fn(&[u8], &mut Vec<u8>)) -> String {
    let mut bytes = Vec::new();
    escape(text.as_bytes(), &mut bytes);
    String::from_utf8_lossy(&bytes).into_owned()
}
