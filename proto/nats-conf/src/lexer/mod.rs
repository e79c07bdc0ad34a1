//! The lexer: splits text into the tokens of nats-server's grammar, without interpreting their values.
//!
//! It is a state machine with a stack. The state determines which tokens may follow, and the stack holds the state to return to
//! after a value. `keys` and `values` scan the tokens themselves.

mod cursor;
mod keys;
mod values;

use std::collections::VecDeque;

use cursor::{Cursor, END};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Token {
    pub kind: TokenKind,
    pub text: String,
    /// Line on which the token ends.
    pub line: u32,
    pub column: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TokenKind {
    Key,
    Include,
    String,
    Bool,
    Integer,
    Float,
    Datetime,
    Variable,
    ArrayStart,
    ArrayEnd,
    MapStart,
    MapEnd,
    End,
}

/// A syntax error and its position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LexError {
    pub line: u32,
    pub column: u32,
    pub reason: String,
}

/// Lexer state. Each variant is documented by the input that it expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// A key, a block or the end of the text.
    Top,
    /// The end of a top-level value.
    TopEnd,
    /// A key, a block or the end of a block. A block is a `{` without a key, around the whole text.
    Block,
    /// The end of a value in a block.
    BlockValueEnd,
    /// The end of a block.
    BlockEnd,
    /// A value, on this line.
    Value,
    /// A value, a comment or the end of an array.
    Array,
    /// The end of a value in an array.
    ArrayValueEnd,
    /// A key, a comment or the end of a map.
    Map,
    /// The end of a value in a map.
    MapValueEnd,
    /// The end of the text.
    End,
}

type Step = Result<State, String>;

/// Produces tokens one at a time.
pub(crate) struct Lexer<'t> {
    cursor: Cursor<'t>,
    state: State,
    /// Stack of states to return to, innermost last.
    return_states: Vec<State>,
    ready: VecDeque<Token>,
    /// The unescaped prefix of the current string; `None` until its first escape sequence.
    unescaped: Option<Vec<u8>>,
}

impl<'t> Lexer<'t> {
    pub fn new(text: &'t [u8]) -> Self {
        Self {
            cursor: Cursor::new(text),
            state: State::Top,
            return_states: Vec::new(),
            ready: VecDeque::new(),
            unescaped: None,
        }
    }

    /// Returns the next token. After the last, every call returns [`TokenKind::End`].
    pub fn next_token(&mut self) -> Result<Token, LexError> {
        loop {
            if let Some(token) = self.ready.pop_front() {
                return Ok(token);
            }
            self.state = self.step().map_err(|reason| LexError {
                line: self.cursor.line,
                column: self.cursor.column(),
                reason,
            })?;
        }
    }

    /// The current nesting depth of maps, arrays and blocks.
    pub fn nesting(&self) -> usize {
        self.return_states.len()
    }

    fn step(&mut self) -> Step {
        match self.state {
            State::Top => self.top(),
            State::TopEnd => self.top_end(),
            State::Block => self.block(),
            State::BlockValueEnd => self.block_value_end(),
            State::BlockEnd => self.block_end(),
            State::Value => self.value(),
            State::Array => self.array(),
            State::ArrayValueEnd => self.array_value_end(),
            State::Map => self.map(),
            State::MapValueEnd => self.map_value_end(),
            State::End => self.end(),
        }
    }

    fn top(&mut self) -> Step {
        match self.cursor.next() {
            c if c.is_whitespace() => self.skip_to(State::Top),
            '{' => {
                self.return_states.push(State::Top);
                self.skip_to(State::Block)
            }
            '#' => self.comment(State::Top),
            '/' if self.cursor.take('/') => self.comment(State::Top),
            '/' | END => self.end(),
            _ => {
                self.cursor.back();
                self.return_states.push(State::TopEnd);
                self.key()
            }
        }
    }

    fn top_end(&mut self) -> Step {
        match self.cursor.next() {
            '#' => self.comment(State::Top),
            '/' if self.cursor.take('/') => self.comment(State::Top),
            '/' | ' ' | '\t' => Ok(State::TopEnd),
            '\n' | '\r' | END | ';' | ',' | '}' => self.skip_to(State::Top),
            other => Err(format!(
                "Expected a top-level value to end with a new line, comment or EOF, but got '{}' instead.",
                display_char(other)
            )),
        }
    }

    fn block(&mut self) -> Step {
        match self.cursor.next() {
            c if c.is_whitespace() => self.skip_to(State::Block),
            '{' => {
                self.return_states.push(State::BlockEnd);
                self.skip_to(State::Block)
            }
            '}' => {
                self.cursor.skip();
                self.pop_state()
            }
            '#' => self.comment(State::Block),
            '/' if self.cursor.take('/') => self.comment(State::Block),
            '/' | END => self.end(),
            _ => {
                self.cursor.back();
                self.return_states.push(State::BlockValueEnd);
                self.key()
            }
        }
    }

    fn block_value_end(&mut self) -> Step {
        match self.cursor.next() {
            '#' => self.comment(State::BlockValueEnd),
            '/' if self.cursor.take('/') => self.comment(State::BlockValueEnd),
            '/' | ' ' | '\t' => Ok(State::BlockValueEnd),
            '\n' | '\r' | ';' | ',' => self.skip_to(State::Block),
            '}' => {
                self.cursor.back();
                Ok(State::BlockEnd)
            }
            other => Err(format!(
                "Expected a block-level value to end with a new line, comment or EOF, but got '{}' instead.",
                display_char(other)
            )),
        }
    }

    fn block_end(&mut self) -> Step {
        match self.cursor.next() {
            '#' => self.comment(State::Block),
            '/' if self.cursor.take('/') => self.comment(State::Block),
            '/' | '\n' | '\r' | ' ' | '\t' => Ok(State::BlockEnd),
            ';' | ',' => self.skip_to(State::Block),
            '}' => {
                self.cursor.skip();
                self.pop_state()
            }
            other => Err(format!(
                "Expected a block-level to end with a '}}', but got '{}' instead.",
                display_char(other)
            )),
        }
    }

    fn array(&mut self) -> Step {
        match self.cursor.next() {
            c if c.is_whitespace() => self.skip_to(State::Array),
            '#' => self.comment(State::Array),
            '/' if self.cursor.take('/') => self.comment(State::Array),
            '/' | ',' => Err("Unexpected array value terminator ','.".into()),
            ']' => self.close(TokenKind::ArrayEnd),
            _ => {
                self.cursor.back();
                self.return_states.push(State::ArrayValueEnd);
                Ok(State::Value)
            }
        }
    }

    fn array_value_end(&mut self) -> Step {
        match self.cursor.next() {
            ' ' | '\t' => self.skip_to(State::ArrayValueEnd),
            '#' => self.comment(State::ArrayValueEnd),
            '/' if self.cursor.take('/') => self.comment(State::ArrayValueEnd),
            '/' | ',' | '\n' | '\r' => self.skip_to(State::Array),
            ']' => self.close(TokenKind::ArrayEnd),
            other => Err(format!(
                "Expected an array value terminator \",\" or an array terminator \"]\", but got '{}' instead.",
                display_char(other)
            )),
        }
    }

    fn map(&mut self) -> Step {
        match self.cursor.peek() {
            c if c.is_whitespace() => {
                self.cursor.next();
                self.skip_to(State::Map)
            }
            '}' => {
                self.cursor.next();
                self.close(TokenKind::MapEnd)
            }
            '#' => {
                self.cursor.next();
                self.comment(State::Map)
            }
            '/' => {
                self.cursor.next();
                if self.cursor.take('/') {
                    self.comment(State::Map)
                } else {
                    self.bare_map_key()
                }
            }
            _ => self.map_key(),
        }
    }

    fn map_value_end(&mut self) -> Step {
        match self.cursor.next() {
            ' ' | '\t' => self.skip_to(State::MapValueEnd),
            '#' => self.comment(State::MapValueEnd),
            '/' if self.cursor.take('/') => self.comment(State::MapValueEnd),
            '/' | ';' | ',' | '\n' | '\r' => self.skip_to(State::Map),
            '}' => self.close(TokenKind::MapEnd),
            other => Err(format!(
                "Expected a map value terminator \",\" or a map terminator \"}}\", but got '{}' instead.",
                display_char(other)
            )),
        }
    }

    /// Skips a comment to the end of its line, then continues in state `next`.
    fn comment(&mut self, next: State) -> Step {
        self.cursor.skip();
        while !matches!(self.cursor.peek(), '\n' | '\r' | END) {
            self.cursor.next();
        }
        self.skip_to(next)
    }

    /// Handles the end of the text, which is an error inside a token.
    fn end(&mut self) -> Step {
        if self.state != State::End && self.cursor.has_token() {
            return Err("Unexpected EOF.".into());
        }
        self.emit(TokenKind::End)?;
        Ok(State::End)
    }

    fn close(&mut self, kind: TokenKind) -> Step {
        self.cursor.skip();
        self.emit(kind)?;
        self.pop_state()
    }

    fn skip_to(&mut self, next: State) -> Step {
        self.cursor.skip();
        Ok(next)
    }

    fn pop_state(&mut self) -> Step {
        self.return_states
            .pop()
            .ok_or_else(|| "Unexpected end of a value.".into())
    }

    /// Queues the text scanned since the last token as a token of type `kind`.
    fn emit(&mut self, kind: TokenKind) -> Result<(), String> {
        let mut bytes = self.unescaped.take().unwrap_or_default();
        bytes.extend_from_slice(self.cursor.token());
        let line = self.cursor.line;
        let column = self.cursor.token_column(bytes.len());
        let text = String::from_utf8(bytes).map_err(|_| "String is not valid UTF-8.")?;
        self.ready.push_back(Token {
            kind,
            text,
            line,
            column,
        });
        self.cursor.skip();
        Ok(())
    }
}

fn display_char(character: char) -> String {
    if character == '\n' {
        "\\n".into()
    } else {
        character.into()
    }
}
