//! Translating an ECMA-262 pattern to the syntax of the `regex` and `fancy-regex` crates.
//!
//! Patterns match code points, as with the flag `u`, but may use the lenient syntax of Annex B. Confluent runs them on Java's
//! engine, so its common extensions work too: the flags `i`, `m` and `s`, `\A`, `\z`, `\Q`, atomic groups and possessive repeats.

use super::class::{ANY, WORD};

const MAX_PATTERN_BYTES: usize = 64 << 10;
const MAX_GROUP_DEPTH: usize = 100;
/// A step marker, which always matches after reading the input and backtracking once. `fancy-regex` counts only backtracking, so
/// without a marker after each atom, `(?:(?=.*).)*` would take quadratic time within any limit. The marker also keeps repeats
/// from being unrolled.
const STEP: &str = r"(?!\x{0}(*FAIL))";

pub type Syntax<T> = Result<T, &'static str>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Engine {
    Linear,
    Backtracking,
}

#[derive(Debug, Default)]
pub struct Translation {
    pub text: String,
    /// Estimated memory and work for compiling the pattern, excluding unrolled repeats.
    pub cost: usize,
    /// The linear engine cannot run the pattern.
    pub needs_backtracking: bool,
    pub has_backreferences: bool,
    /// The most characters that one look-behind can span.
    pub look_behind: usize,
}

#[derive(Clone, Copy, Default)]
pub struct Flags {
    pub ignores_case: bool,
    is_multiline: bool,
    is_dot_all: bool,
}

pub struct Translator<'a> {
    pub rest: &'a str,
    pub out: Translation,
    pub flags: Flags,
    /// Estimated number of ranges in the current class.
    pub ranges: usize,
    engine: Engine,
    /// The names of the capturing groups so far, empty for those without one.
    groups: Vec<&'a str>,
    highest_backreference: usize,
    depth: usize,
    /// Whether the parser is in literal text between `\Q` and `\E`.
    is_quoted: bool,
}

pub fn translate(text: &str, engine: Engine) -> Syntax<Translation> {
    if text.len() > MAX_PATTERN_BYTES {
        return Err("it exceeds 64 KiB");
    }
    let mut translator = Translator {
        rest: text,
        out: Translation {
            cost: 256 * text.len(),
            ..Translation::default()
        },
        flags: Flags::default(),
        ranges: 0,
        engine,
        groups: Vec::new(),
        highest_backreference: 0,
        depth: 0,
        is_quoted: false,
    };
    translator.alternatives()?;
    if !translator.rest.is_empty() {
        return Err("unmatched closing parenthesis");
    }
    if translator.highest_backreference > translator.groups.len() {
        return Err("backreference to a missing group");
    }
    Ok(translator.out)
}

/// The methods that translate a part of the pattern return the most characters that it can match.
impl<'a> Translator<'a> {
    pub(super) fn next(&mut self) -> Option<char> {
        let c = self.rest.chars().next()?;
        self.take(c.len_utf8()).map(|_| c)
    }

    pub(super) fn take(&mut self, bytes: usize) -> Option<&'a str> {
        let (taken, rest) = self.rest.split_at_checked(bytes)?;
        self.rest = rest;
        Some(taken)
    }

    pub(super) fn eat(&mut self, prefix: &str) -> bool {
        self.rest.starts_with(prefix) && self.take(prefix.len()).is_some()
    }

    /// Returns the text before the delimiter `end`, and consumes both.
    pub(super) fn until(&mut self, end: &str) -> Option<&'a str> {
        let (taken, rest) = self.rest.split_once(end)?;
        self.rest = rest;
        Some(taken)
    }

    fn digits(&mut self) -> Option<usize> {
        let digits = self.take(self.rest.bytes().take_while(u8::is_ascii_digit).count())?;
        (!digits.is_empty()).then(|| digits.parse().unwrap_or(u32::MAX) as usize)
    }

    fn alternatives(&mut self) -> Syntax<usize> {
        let mut longest = 0;
        let mut length = 0_usize;
        while !self.rest.is_empty() && (self.is_quoted || !self.rest.starts_with(')')) {
            if !self.is_quoted && self.eat("|") {
                self.out.text.push('|');
                length = 0;
            } else if self.is_quoted || !self.eat(r"\Q") {
                length = length.saturating_add(self.term()?);
                longest = longest.max(length);
            } else {
                self.is_quoted = !self.eat(r"\E");
            }
        }
        Ok(longest)
    }

    fn term(&mut self) -> Syntax<usize> {
        if self.quantifier().is_some() {
            return Err("nothing to repeat");
        }
        let start = self.out.text.len();
        let mut length = self.atom()?;
        if self.engine == Engine::Backtracking {
            self.out.text += STEP;
            self.out.cost += 2048;
        }
        // Java allows a repeat of a repeat, as in `a{2}{3}`.
        for _ in 0..3 {
            let Some((min, max)) = self.quantifier() else {
                break;
            };
            if max.is_some_and(|max| max < min) {
                return Err("repeat counts out of order");
            }
            let mode = ["?", "+"]
                .into_iter()
                .find(|mode| self.eat(mode))
                .unwrap_or_default();
            self.out.needs_backtracking |= mode == "+";
            self.out.text.insert_str(start, "(?:");
            self.out.text += &format!(
                "){{{min},{}}}{mode}",
                max.map(|max| max.to_string()).unwrap_or_default()
            );
            length = length.saturating_mul(max.unwrap_or(usize::MAX));
        }
        Ok(length)
    }

    /// Reads the bounds of a repeat, if one follows. Any other `{` is a literal.
    fn quantifier(&mut self) -> Option<(usize, Option<usize>)> {
        let rest = self.rest;
        let bounds = match self.next().filter(|_| !self.is_quoted) {
            Some('*') => Some((0, None)),
            Some('+') => Some((1, None)),
            Some('?') => Some((0, Some(1))),
            Some('{') => self.digits().and_then(|min| {
                let max = if self.eat(",") { self.digits() } else { Some(min) };
                self.eat("}").then_some((min, max))
            }),
            _ => None,
        };
        if bounds.is_none() {
            self.rest = rest;
        }
        bounds
    }

    fn atom(&mut self) -> Syntax<usize> {
        let Some(first) = self.next() else {
            return Ok(0);
        };
        let text = match first {
            _ if self.is_quoted => {
                self.is_quoted = !self.eat(r"\E");
                self.literal(first.into())
            }
            '(' => return self.group(),
            '[' => self.class()?,
            '^' | '$' if self.flags.is_multiline => format!("(?m:{first})"),
            '^' | '$' => first.to_string(),
            '.' if self.flags.is_dot_all => ANY.to_owned(),
            '.' => r"[^\n\r\x{2028}\x{2029}]".to_owned(),
            '\\' if self.eat("A") => "^".to_owned(),
            '\\' if self.eat("z") => "$".to_owned(),
            '\\' if self.eat("Z") => {
                self.out.needs_backtracking = true;
                r"(?=\n?$)".to_owned()
            }
            '\\' if self.eat("b") => self.word_boundary(r"(?-u:\b)", ['!', '=']),
            '\\' if self.eat("B") => self.word_boundary(r"(?-u:\B)", ['=', '!']),
            '\\' if self.eat("k<") => {
                let name = self.until(">").filter(|name| !name.is_empty());
                let index = self.groups.iter().position(|group| Some(*group) == name);
                return Ok(self.backreference(1 + index.ok_or("backreference to a missing group")?));
            }
            '\\' if !self.rest.starts_with('0') && self.rest.starts_with(|c: char| c.is_ascii_digit()) => {
                let number = self.digits().unwrap_or_default();
                return Ok(self.backreference(number));
            }
            _ => self.character(first)?,
        };
        self.out.text += &text;
        Ok(1)
    }

    /// Translates `\b` or `\B`. `ahead` holds the look-ahead operators to use after a word character and after
    /// a non-word character.
    fn word_boundary(&mut self, linear: &str, ahead: [char; 2]) -> String {
        if self.engine == Engine::Linear {
            return linear.to_owned();
        }
        self.out.cost += 8192;
        let [after_word, after_other] = ahead;
        format!("(?:(?<=[{WORD}])(?{after_word}[{WORD}])|(?<![{WORD}])(?{after_other}[{WORD}]))")
    }

    /// Translates a backreference. A reference to a group that has not matched matches the empty string.
    fn backreference(&mut self, number: usize) -> usize {
        self.highest_backreference = self.highest_backreference.max(number);
        self.out.needs_backtracking = true;
        self.out.has_backreferences = true;
        if number <= self.groups.len() {
            self.out.text += &format!(r"(?({number})\k<{number}>|)");
        }
        usize::MAX
    }

    fn group(&mut self) -> Syntax<usize> {
        let outer_flags = self.flags;
        let special = ["?=", "?!", "?<=", "?<!", "?>"]
            .into_iter()
            .find(|kind| self.eat(kind));
        let kind = if let Some(kind) = special {
            self.out.needs_backtracking = true;
            kind
        } else if self.eat("?<") || self.eat("?P<") {
            let is_name = |name: &&str| {
                !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || "_$".contains(c))
            };
            let name = self.until(">").filter(is_name).ok_or("invalid group name")?;
            self.capture(name)
        } else if !self.eat("?") {
            self.capture("")
        } else if self.read_flags()? == ')' {
            // The flags hold until the enclosing group ends.
            return Ok(0);
        } else {
            "?:"
        };
        self.depth += 1;
        if self.depth > MAX_GROUP_DEPTH {
            return Err("groups are nested too deeply");
        }
        self.out.text.extend(["(", kind]);
        let length = self.alternatives()?;
        if !self.eat(")") {
            return Err("unclosed group");
        }
        self.out.text.push(')');
        self.depth -= 1;
        self.flags = outer_flags;
        if kind.starts_with("?<") {
            self.out.look_behind = self.out.look_behind.max(length);
        }
        Ok(length)
    }

    fn capture(&mut self, name: &'a str) -> &'static str {
        self.groups.push(name);
        if self.engine == Engine::Linear { "?:" } else { "" }
    }

    /// Reads flags such as `i-s`, and returns the `:` or `)` that ends them.
    fn read_flags(&mut self) -> Syntax<char> {
        let mut is_on = true;
        loop {
            match self.next() {
                Some('i') => self.flags.ignores_case = is_on,
                Some('m') => self.flags.is_multiline = is_on,
                Some('s') => self.flags.is_dot_all = is_on,
                Some('-') if is_on => is_on = false,
                Some(end @ (':' | ')')) => return Ok(end),
                _ => return Err("unknown kind of group"),
            }
        }
    }
}
