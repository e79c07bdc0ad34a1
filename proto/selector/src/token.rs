//! The selector lexer.

use super::{CURRENT_TIME, Dialect, SelectorError};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Token<'a> {
    /// An unvalidated number literal, including any fraction, exponent or suffix.
    Number(&'a str),
    Text(String),
    /// A name in double quotes.
    Name(String),
    /// A name or a keyword.
    Word(&'a str),
    Symbol(&'static str),
    End,
}

/// Two-character symbols come first, so that the longest match wins.
const SYMBOLS: [&str; 13] = ["<>", "<=", ">=", "=", "<", ">", "(", ")", ",", "+", "-", "*", "/"];

pub(super) struct Lexer<'a> {
    pub(super) dialect: Dialect,
    text: &'a str,
    at: usize,
}

impl<'a> Lexer<'a> {
    pub(super) fn new(text: &'a str, dialect: Dialect) -> Self {
        Self { dialect, text, at: 0 }
    }

    /// Creates an error at byte offset `at`.
    pub(super) fn error(&self, at: usize, what: impl Into<String>) -> SelectorError {
        SelectorError {
            position: self.text[..at].chars().count() + 1,
            what: what.into(),
        }
    }

    /// Returns the next token and its byte offset.
    pub(super) fn next(&mut self) -> Result<(Token<'a>, usize), SelectorError> {
        let rest = self.text[self.at..].trim_start();
        let start = self.text.len() - rest.len();
        self.at = start;
        let Some(first) = rest.chars().next() else {
            return Ok((Token::End, start));
        };
        let is_amqp = self.dialect == Dialect::Amqp;
        let token = match first {
            '\'' => Token::Text(self.quoted('\'')?),
            '"' if is_amqp => Token::Text(self.quoted('"')?),
            '[' if is_amqp => Token::Name(self.quoted(']')?),
            '%' if is_amqp => self.symbol("%", "%"),
            '!' if is_amqp && rest.starts_with("!=") => self.symbol("!=", "<>"),
            _ if is_amqp
                && rest
                    .get(..CURRENT_TIME.len())
                    .is_some_and(|name| name.eq_ignore_ascii_case(CURRENT_TIME)) =>
            {
                self.at += CURRENT_TIME.len();
                Token::Word(CURRENT_TIME)
            }
            '"' => Token::Name(self.quoted('"')?),
            '0'..='9' | '.' => Token::Number(self.number(rest)),
            _ if is_name_char(first) => {
                let is_part = |letter| is_name_char(letter) || (is_amqp && letter == '.');
                let (word, after) = rest.split_at(rest.find(|letter| !is_part(letter)).unwrap_or(rest.len()));
                self.at += word.len();
                if word.ends_with('.') && after.starts_with('[') {
                    Token::Name(word.to_owned() + &self.quoted(']')?)
                } else {
                    Token::Word(word)
                }
            }
            _ => match SYMBOLS.into_iter().find(|symbol| rest.starts_with(symbol)) {
                Some(symbol) => self.symbol(symbol, symbol),
                None => return Err(self.error(start, format!("unexpected character {first:?}"))),
            },
        };
        Ok((token, start))
    }

    fn symbol(&mut self, written: &str, meaning: &'static str) -> Token<'a> {
        self.at += written.len();
        Token::Symbol(meaning)
    }

    /// Scans a string or name up to its closing `quote`. A doubled quote stands for one.
    fn quoted(&mut self, quote: char) -> Result<String, SelectorError> {
        let start = self.at;
        let mut text = String::new();
        loop {
            // All quote characters are one byte long.
            let rest = &self.text[self.at + 1..];
            let Some(len) = rest.find(quote) else {
                return Err(self.error(start, format!("missing closing {quote}")));
            };
            text.push_str(&rest[..len]);
            self.at += 1 + len + 1;
            if !self.text[self.at..].starts_with(quote) {
                return Ok(text);
            }
            text.push(quote);
        }
    }

    /// Scans a number: digits, letters and dots, and a sign only directly after an `e`.
    fn number(&mut self, rest: &'a str) -> &'a str {
        let mut previous = '0';
        let end = rest.find(|letter: char| {
            let is_sign = matches!(letter, '+' | '-') && matches!(previous, 'e' | 'E');
            previous = letter;
            !(is_name_char(letter) || letter == '.' || is_sign)
        });
        let end = end.unwrap_or(rest.len());
        self.at += end;
        &rest[..end]
    }
}

fn is_name_char(letter: char) -> bool {
    letter.is_alphanumeric() || matches!(letter, '_' | '$')
}
