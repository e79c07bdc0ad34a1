//! Detects invisible and lookalike Unicode characters, which get pasted in from word processors, chats and web pages and are
//! hard to spot in an editor.

/// Lookalike characters and their names for error messages.
const LOOKALIKES: &[(char, &str)] = &[
    ('\u{85}', "a next-line character"),
    ('\u{a0}', "a no-break space"),
    ('\u{ad}', "a soft hyphen"),
    ('\u{200b}', "a zero-width space"),
    ('\u{200c}', "a zero-width non-joiner"),
    ('\u{200d}', "a zero-width joiner"),
    ('\u{200e}', "a left-to-right mark"),
    ('\u{200f}', "a right-to-left mark"),
    ('\u{2010}', "a typographic hyphen"),
    ('\u{2011}', "a no-break hyphen"),
    ('\u{2013}', "an en dash"),
    ('\u{2014}', "an em dash"),
    ('\u{2018}', "a typographic quote"),
    ('\u{2019}', "a typographic quote"),
    ('\u{201a}', "a typographic quote"),
    ('\u{201c}', "a typographic quote"),
    ('\u{201d}', "a typographic quote"),
    ('\u{201e}', "a typographic quote"),
    ('\u{2028}', "a line separator"),
    ('\u{2029}', "a paragraph separator"),
    ('\u{2060}', "a word joiner"),
    ('\u{3000}', "an ideographic space"),
    ('\u{feff}', "a byte order mark"),
    ('\u{ff1a}', "a full-width colon"),
];

/// Returns the name of `c` if it is a lookalike. Unlisted non-ASCII spaces share one name.
fn name(c: char) -> Option<&'static str> {
    match LOOKALIKES.iter().find(|(other, _)| *other == c) {
        Some((_, name)) => Some(name),
        None => (!c.is_ascii() && c.is_whitespace()).then_some("a typographic space"),
    }
}

fn describe(c: char, name: &str) -> String {
    format!("{name} (U+{:04X})", u32::from(c))
}

/// Describes a lookalike at the start or end of an unquoted value, where it is almost certainly a mistake.
pub fn describe_at_either_end(value: &str) -> Option<String> {
    let mut ends = value.chars().next().into_iter().chain(value.chars().next_back());
    let (c, name) = ends.find_map(|c| Some((c, name(c)?)))?;
    Some(format!("{} at its start or end", describe(c, name)))
}

/// Describes the first lookalike in line `number`, ignoring comments.
pub fn describe_in_line(text: &str, number: usize) -> Option<String> {
    let line = text.lines().nth(number.checked_sub(1)?)?;
    let line = line.split(" #").next().unwrap_or_default();
    if line.starts_with('#') {
        return None;
    }
    // A byte order mark is legitimate at the start of the file.
    let mut found = (1..)
        .zip(line.chars())
        .filter_map(|(column, c)| match (number, column, c) {
            (1, 1, '\u{feff}') => None,
            _ => Some(format!(
                "line {number} has {} in column {column}",
                describe(c, name(c)?)
            )),
        });
    found.next()
}

/// Like [`describe_in_line`], for the nearest line at or before `line` that has a lookalike: a parser often reports an error
/// after its cause.
pub fn describe_at_or_before_line(text: &str, line: usize) -> Option<String> {
    (1..=line).rev().find_map(|line| describe_in_line(text, line))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_the_first_lookalike_in_a_line() {
        let text = "\u{feff}a: 1 # a\u{a0}b\nport:\u{a0}1\nhost: x\n  b: \"\u{201c}\" \n# \u{2014}\nc:\t1\n";
        let found = |number| describe_in_line(text, number);
        assert_eq!(found(0), None);
        assert_eq!(found(1), None);
        assert_eq!(
            found(2).as_deref(),
            Some("line 2 has a no-break space (U+00A0) in column 6")
        );
        assert_eq!(found(3), None);
        assert_eq!(
            found(4).as_deref(),
            Some("line 4 has a typographic quote (U+201C) in column 7")
        );
        assert_eq!((found(5), found(6), found(7)), (None, None, None));
        assert_eq!(describe_at_or_before_line(text, 7), found(4));
        assert_eq!(describe_at_or_before_line(text, 1), None);
    }

    #[test]
    fn reports_lookalikes_at_either_end_of_a_value() {
        assert_eq!(
            describe_at_either_end("\u{201c}x\u{201d}").as_deref(),
            Some("a typographic quote (U+201C) at its start or end")
        );
        assert_eq!(
            describe_at_either_end("x\u{2003}").as_deref(),
            Some("a typographic space (U+2003) at its start or end")
        );
        for value in ["", "x", "caf\u{e9}", "a\u{a0}b", "\u{4f60}"] {
            assert_eq!(describe_at_either_end(value), None);
        }
    }
}
