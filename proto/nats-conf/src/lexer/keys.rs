//! Scans keys and `include` directives, which may appear wherever a key may.

use super::cursor::END;
use super::{Lexer, State, Step, TokenKind};

/// The context of a key, which determines its error handling.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    /// At the top level or in a block.
    Top,
    Map,
}

fn is_separator(c: char) -> bool {
    matches!(c, '=' | ':')
}

impl Lexer<'_> {
    /// Scans a key at the top level or in a block, and the separator after it.
    pub(super) fn key(&mut self) -> Step {
        match self.cursor.peek() {
            c if is_separator(c) => Err(format!("Unexpected key separator '{c}'")),
            quote @ ('"' | '\'') => self.quoted_key(Scope::Top, quote),
            _ => self.bare_key(Scope::Top),
        }
    }

    /// Scans a key in a map, and the separator after it.
    pub(super) fn map_key(&mut self) -> Step {
        match self.cursor.peek() {
            c if is_separator(c) => Err(format!("Unexpected key separator '{c}'.")),
            c @ ']' => Err(format!("Unexpected array end '{c}' processing map.")),
            quote @ ('"' | '\'') => self.quoted_key(Scope::Map, quote),
            END => Err("Unexpected EOF processing map.".into()),
            _ => self.bare_map_key(),
        }
    }

    /// Scans an unquoted map key, accepting any first character.
    pub(super) fn bare_map_key(&mut self) -> Step {
        self.bare_key(Scope::Map)
    }

    fn quoted_key(&mut self, scope: Scope, quote: char) -> Step {
        self.cursor.next();
        self.cursor.skip();
        loop {
            match self.cursor.peek() {
                c if c == quote => break,
                END if scope == Scope::Top => return self.end(),
                END if quote == '"' => return Err("Unexpected EOF processing double quoted map key.".into()),
                END => return Err("Unexpected EOF processing quoted map key.".into()),
                _ => self.cursor.next(),
            };
        }
        self.emit(TokenKind::Key)?;
        self.cursor.next();
        self.cursor.skip();
        self.key_end(scope)
    }

    fn bare_key(&mut self, scope: Scope) -> Step {
        self.cursor.skip();
        self.cursor.next();
        loop {
            match self.cursor.peek() {
                c if c.is_whitespace() && self.cursor.token().eq_ignore_ascii_case(b"include") => {
                    self.cursor.skip();
                    if scope == Scope::Map {
                        self.return_states.push(State::MapValueEnd);
                    }
                    return self.include();
                }
                c if c.is_whitespace() || is_separator(c) => break,
                END if scope == Scope::Top => break,
                END => return Err("Unexpected EOF processing map key.".into()),
                _ => self.cursor.next(),
            };
        }
        self.emit(TokenKind::Key)?;
        self.key_end(scope)
    }

    /// Skips whitespace and at most one separator; both are optional.
    fn key_end(&mut self, scope: Scope) -> Step {
        loop {
            match self.cursor.next() {
                c if c.is_whitespace() => self.cursor.skip(),
                END if scope == Scope::Top => {
                    self.emit(TokenKind::End)?;
                    return Ok(State::End);
                }
                c => {
                    if is_separator(c) {
                        self.cursor.skip();
                    } else {
                        self.cursor.back();
                    }
                    break;
                }
            }
        }
        match scope {
            Scope::Top => Ok(State::Value),
            Scope::Map => self.map_value(),
        }
    }

    /// Skips whitespace, including line breaks, before a value in a map.
    fn map_value(&mut self) -> Step {
        loop {
            match self.cursor.next() {
                c if c.is_whitespace() => self.cursor.skip(),
                ',' => return Err("Unexpected map value terminator \",\".".into()),
                '}' => return self.close(TokenKind::MapEnd),
                _ => break,
            }
        }
        self.cursor.back();
        self.return_states.push(State::MapValueEnd);
        Ok(State::Value)
    }

    fn include(&mut self) -> Step {
        while matches!(self.cursor.next(), ' ' | '\t') {
            self.cursor.skip();
        }
        self.cursor.back();
        let found = match self.cursor.next() {
            quote @ ('"' | '\'') => return self.quoted_include(quote),
            '[' => "start of an array",
            '{' => "start of a map",
            '(' => "start of a block",
            '-' | '0'..='9' => "start of a number",
            '\\' => "escape sequence",
            '\n' | '\r' => "new line",
            _ => {
                self.cursor.back();
                return self.bare_include();
            }
        };
        Err(format!("Expected include value but found {found}"))
    }

    fn quoted_include(&mut self, quote: char) -> Step {
        self.cursor.skip();
        loop {
            match self.cursor.next() {
                c if c == quote => break,
                END if quote == '"' => return Err("Unexpected EOF in double quoted include".into()),
                END => return Err("Unexpected EOF in quoted include".into()),
                _ => {}
            }
        }
        self.emit_before_quote(TokenKind::Include)
    }

    fn bare_include(&mut self) -> Step {
        loop {
            match self.cursor.next() {
                '\n' | '\r' | END | ';' | '}' | ' ' | '\t' => break,
                '\'' => return self.emit_before_quote(TokenKind::Include),
                _ => {}
            }
        }
        self.cursor.back();
        self.emit(TokenKind::Include)?;
        self.pop_state()
    }

    /// Emits a token whose closing quote was just read.
    pub(super) fn emit_before_quote(&mut self, kind: TokenKind) -> Step {
        self.cursor.back();
        self.emit(kind)?;
        self.cursor.next();
        self.cursor.skip();
        self.pop_state()
    }
}
