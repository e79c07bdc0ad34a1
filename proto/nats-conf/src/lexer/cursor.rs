//! A text cursor that tracks lines and columns as nats-server does.

/// Returned by [`Cursor::next`] at the end of the text. A NUL byte also ends the text.
pub(super) const END: char = '\0';

/// Reads characters and marks the start of the current token.
pub(super) struct Cursor<'t> {
    text: &'t [u8],
    /// First byte of the current token.
    pub start: usize,
    /// Next byte to read.
    pub at: usize,
    /// Size of the last character read; 0 at the end of the text.
    width: usize,
    /// Line of `at`, from 1.
    pub line: u32,
    /// Position of the line feed before the line of `at`; 0 on the first line.
    line_start: usize,
    /// Like `line_start`, for the line of `start`.
    token_line_start: usize,
}

impl<'t> Cursor<'t> {
    pub fn new(text: &'t [u8]) -> Self {
        Self {
            text,
            start: 0,
            at: 0,
            width: 0,
            line: 1,
            line_start: 0,
            token_line_start: 0,
        }
    }

    pub fn next(&mut self) -> char {
        let Some(&first) = self.text.get(self.at) else {
            self.width = 0;
            return END;
        };
        if first == b'\n' {
            self.line += 1;
            self.line_start = self.at;
        }
        let (character, width) = decode(&self.text[self.at..]);
        self.width = width;
        self.at += width;
        character
    }

    /// Steps back over the last character read.
    pub fn back(&mut self) {
        self.at = self.at.saturating_sub(self.width);
        if self.text.get(self.at) == Some(&b'\n') {
            self.line -= 1;
        }
    }

    pub fn peek(&mut self) -> char {
        let character = self.next();
        self.back();
        character
    }

    /// Consumes `wanted` if it is the next character.
    pub fn take(&mut self, wanted: char) -> bool {
        let found = self.next() == wanted;
        if !found {
            self.back();
        }
        found
    }

    /// Starts the next token at the current position.
    pub fn skip(&mut self) {
        self.start = self.at;
        self.token_line_start = self.line_start;
    }

    /// The current token's bytes so far.
    pub fn token(&self) -> &'t [u8] {
        &self.text[self.start..self.at]
    }

    pub fn bytes(&self, from: usize, to: usize) -> &'t [u8] {
        &self.text[from..to]
    }

    pub fn has_token(&self) -> bool {
        self.at > self.start
    }

    /// Column of a token that ends here and whose value is `value_bytes` long.
    pub fn token_column(&self, value_bytes: usize) -> u32 {
        column(
            self.at
                .saturating_sub(self.token_line_start)
                .saturating_sub(value_bytes),
        )
    }

    /// Column of `at`.
    pub fn column(&self) -> u32 {
        column(self.at.saturating_sub(self.line_start))
    }
}

fn column(bytes: usize) -> u32 {
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

/// Returns the first character of `text` and its size. An invalid UTF-8 byte yields a replacement character of size 1.
fn decode(text: &[u8]) -> (char, usize) {
    let is_ascii = text[0].is_ascii();
    if is_ascii {
        return (char::from(text[0]), 1);
    }
    let valid = (2..=text.len().min(4)).find_map(|width| std::str::from_utf8(&text[..width]).ok());
    match valid.and_then(|text| text.chars().next()) {
        Some(character) => (character, character.len_utf8()),
        None => (char::REPLACEMENT_CHARACTER, 1),
    }
}
