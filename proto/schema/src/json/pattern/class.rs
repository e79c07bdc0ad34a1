//! The parts of a pattern that match one character: literals, escapes and classes.

use super::translate::{Syntax, Translator};

pub const ANY: &str = r"[\x{0}-\x{10FFFF}]";
const NONE: &str = r"[^\x{0}-\x{10FFFF}]";
pub const WORD: &str = "0-9A-Za-z_";
const SPACE: &str =
    r"\x{9}-\x{D}\x{20}\x{A0}\x{1680}\x{2000}-\x{200A}\x{2028}\x{2029}\x{202F}\x{205F}\x{3000}\x{FEFF}";
/// Java's names for ASCII classes that are not Unicode properties.
const POSIX_CLASSES: [(&str, &str); 5] = [
    ("Alnum", "0-9A-Za-z"),
    ("Blank", r"\x{9}\x{20}"),
    ("Graph", r"\x{21}-\x{7E}"),
    ("Print", r"\x{20}-\x{7E}"),
    ("XDigit", "0-9A-Fa-f"),
];
/// The largest Unicode properties have about this many ranges.
const PROPERTY_RANGES: usize = 800;

enum Item {
    /// A code point, which may be a lone surrogate.
    Code(u32),
    /// A character class in the syntax of the `regex` and `fancy-regex` crates.
    Set(String),
}

impl Translator<'_> {
    /// Translates a literal or an escape that starts with `first`.
    pub(super) fn character(&mut self, first: char) -> Syntax<String> {
        self.ranges = 0;
        Ok(match self.item(first)? {
            Item::Code(code) => self.literal(code),
            Item::Set(set) => set,
        })
    }

    pub(super) fn literal(&self, code: u32) -> String {
        match char::from_u32(code) {
            None => NONE.to_owned(),
            Some(c) if self.flags.ignores_case && c.is_ascii_alphabetic() => {
                format!("[{}]", self.range(code, code))
            }
            Some(_) => format!(r"\x{{{code:X}}}"),
        }
    }

    /// Translates a class after its `[`. There is no nesting, and there are no set operators.
    pub(super) fn class(&mut self) -> Syntax<String> {
        const UNCLOSED: &str = "unclosed character class";
        let is_negated = self.eat("^");
        let mut items = String::new();
        self.ranges = 0;
        while !self.eat("]") {
            let first = self.next().ok_or(UNCLOSED)?;
            let mut run = vec![self.item(first)?];
            if !self.rest.starts_with("-]") && self.eat("-") {
                let last = self.next().ok_or(UNCLOSED)?;
                run.extend([Item::Code('-'.into()), self.item(last)?]);
            }
            match run[..] {
                [Item::Code(low), _, Item::Code(high)] if low > high => {
                    return Err("class range out of order");
                }
                [Item::Code(low), _, Item::Code(high)] => items += &self.range(low, high),
                // Beside a set, as in `[\w-.]`, the hyphen is a literal.
                _ => items.extend(run.into_iter().map(|item| match item {
                    Item::Code(code) => self.range(code, code),
                    Item::Set(set) => set,
                })),
            }
            // The cost is quadratic, because the regex engines sort a character class again for each item.
            self.ranges += 1;
            self.out.cost += 8 * self.ranges;
        }
        Ok(match (items.is_empty(), is_negated) {
            (true, true) => ANY.to_owned(),
            (true, false) => NONE.to_owned(),
            _ => set(&items, is_negated),
        })
    }

    /// Translates a code point range to class items, omitting surrogates. As in Java, case folding covers only ASCII letters.
    fn range(&self, low: u32, high: u32) -> String {
        let within = |first: u32, last: u32| (low.max(first), high.min(last));
        let mut ranges = vec![within(0, 0xD7FF), within(0xE000, char::MAX.into())];
        if self.flags.ignores_case {
            let letters = [within('A'.into(), 'Z'.into()), within('a'.into(), 'z'.into())];
            let letters = letters.into_iter().filter(|(low, high)| low <= high);
            ranges.extend(letters.map(|(low, high)| (low ^ 0x20, high ^ 0x20)));
        }
        let ranges = ranges.into_iter().filter(|(low, high)| low <= high);
        ranges
            .map(|(low, high)| format!(r"\x{{{low:X}}}-\x{{{high:X}}}"))
            .collect()
    }

    fn item(&mut self, first: char) -> Syntax<Item> {
        if first != '\\' {
            return Ok(Item::Code(first.into()));
        }
        let escape = self.next().ok_or("trailing backslash")?;
        let named = |items| Ok(Item::Set(set(items, escape.is_ascii_uppercase())));
        Ok(Item::Code(match escape {
            'd' | 'D' => return named("0-9"),
            'w' | 'W' => return named(WORD),
            's' | 'S' => return named(SPACE),
            'h' | 'H' => return named(r"\x{9}\p{Zs}"),
            'p' | 'P' => return named(&self.property()?),
            'a' => 0x07,
            'b' => 0x08,
            't' => 0x09,
            'n' => 0x0A,
            'v' => 0x0B,
            'f' => 0x0C,
            'r' => 0x0D,
            'e' => 0x1B,
            'c' => {
                u32::from(
                    self.next()
                        .filter(char::is_ascii_alphabetic)
                        .ok_or("invalid control escape")?,
                ) % 32
            }
            '0'..='7' => {
                let length = self
                    .rest
                    .bytes()
                    .take(2)
                    .take_while(|byte| matches!(byte, b'0'..=b'7'))
                    .count();
                let digits = [escape]
                    .into_iter()
                    .chain(self.take(length).unwrap_or_default().chars());
                digits.fold(0, |code, digit| code * 8 + u32::from(digit) % 8)
            }
            'x' => self.hex(2)?,
            'U' => self.hex(8)?,
            'u' => self.utf16()?,
            _ if escape.is_ascii_alphabetic() => return Err("unknown escape"),
            _ => escape.into(),
        }))
    }

    fn property(&mut self) -> Syntax<String> {
        let name = if self.eat("{") {
            self.until("}")
        } else {
            self.take(1)
        };
        let is_name = |name: &&str| {
            name.chars()
                .all(|c| c.is_ascii_alphanumeric() || "_-=: ".contains(c))
        };
        let name = name.filter(is_name).ok_or("invalid Unicode property")?;
        if let Some((_, items)) = POSIX_CLASSES.iter().find(|(known, _)| *known == name) {
            return Ok((*items).to_owned());
        }
        self.ranges += PROPERTY_RANGES;
        self.out.cost += 32 * PROPERTY_RANGES;
        Ok(format!(r"\p{{{name}}}"))
    }

    /// Reads `width` hexadecimal digits, or any number of them in braces.
    fn hex(&mut self, width: usize) -> Syntax<u32> {
        let digits = if self.eat("{") {
            self.until("}")
        } else {
            self.take(width)
        };
        let code = digits.and_then(|digits| u32::from_str_radix(digits, 16).ok());
        code.filter(|code| *code <= char::MAX.into())
            .ok_or("invalid hexadecimal escape")
    }

    /// Reads the digits of a `\u` escape, and the next escape if the two are a surrogate pair.
    fn utf16(&mut self) -> Syntax<u32> {
        let high = self.hex(4)?;
        let rest = self.rest;
        if (0xD800..0xDC00).contains(&high)
            && self.eat(r"\u")
            && let Ok(low @ 0xDC00..0xE000) = self.hex(4)
        {
            return Ok(0x10000 + ((high - 0xD800) << 10) + low - 0xDC00);
        }
        self.rest = rest;
        Ok(high)
    }
}

fn set(items: &str, is_negated: bool) -> String {
    format!("[{}{items}]", if is_negated { "^" } else { "" })
}
