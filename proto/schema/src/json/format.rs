//! The string formats of drafts 4 to 7. In later drafts, `format` is only an annotation.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::LazyLock;

use regex::Regex;

use super::pattern;
use super::resolve::Draft;

#[derive(Debug)]
pub struct StringFormat {
    pub name: &'static str,
    pub accepts: fn(&str) -> bool,
}

impl StringFormat {
    /// Whether this JSON Schema string format accepts every string that `other` does.
    pub fn includes(&self, other: &Self) -> bool {
        self.name == other.name
            || matches!(
                (self.name, other.name),
                ("uri-reference" | "iri", "uri")
                    | ("iri-reference", "uri" | "uri-reference" | "iri")
                    | ("idn-email", "email")
                    | ("idn-hostname", "hostname")
            )
    }
}

/// Returns the format that `name` stands for in this draft, if the draft defines and checks it.
pub fn find(name: &str, draft: Draft) -> Option<&'static StringFormat> {
    let formats = FORMATS
        .iter()
        .filter(|(since, _)| (*since..Draft::Modern).contains(&draft));
    formats
        .map(|(_, format)| format)
        .find(|format| format.name == name)
}

const fn since(draft: Draft, name: &'static str, accepts: fn(&str) -> bool) -> (Draft, StringFormat) {
    (draft, StringFormat { name, accepts })
}

static FORMATS: [(Draft, StringFormat); 17] = [
    since(Draft::Four, "date-time", is_date_time),
    since(Draft::Four, "email", |text| text.is_ascii() && is_email(text)),
    since(Draft::Four, "hostname", |text| {
        text.is_ascii() && is_hostname(text)
    }),
    since(Draft::Four, "ipv4", |text| text.parse::<Ipv4Addr>().is_ok()),
    since(Draft::Four, "ipv6", |text| text.parse::<Ipv6Addr>().is_ok()),
    since(Draft::Four, "uri", |text| text.is_ascii() && is_iri(text)),
    since(Draft::Six, "json-pointer", is_json_pointer),
    since(Draft::Six, "uri-reference", |text| {
        text.is_ascii() && is_iri_reference(text)
    }),
    since(Draft::Six, "uri-template", |text| matches(&URI_TEMPLATE, text)),
    since(Draft::Seven, "date", is_date),
    since(Draft::Seven, "idn-email", is_email),
    since(Draft::Seven, "idn-hostname", is_hostname),
    since(Draft::Seven, "iri", is_iri),
    since(Draft::Seven, "iri-reference", is_iri_reference),
    since(Draft::Seven, "regex", pattern::is_well_formed),
    since(Draft::Seven, "relative-json-pointer", is_relative_json_pointer),
    since(Draft::Seven, "time", is_time),
];

type Grammar = LazyLock<Option<Regex>>;

/// The part of an email address before the `@` (RFC 5321 and 6531).
static LOCAL_PART: Grammar = LazyLock::new(|| {
    let atom = r"[0-9A-Za-z!#$%&'*+/=?^_`{|}~\x{80}-\x{10FFFF}-]+";
    grammar(&format!(r#"{atom}(\.{atom})*|"([^\x00-\x1F\x7F"\\]|\\[ -~])*""#))
});

/// An IRI reference (RFC 3987), apart from its scheme and the content of an IP literal.
static HIERARCHY: Grammar = LazyLock::new(|| {
    let plain = r"[0-9A-Za-z._~!$&'()*+,;=\x{A0}-\x{10FFFF}-]|%[0-9A-Fa-f]{2}";
    let authority = format!(r"(({plain}|:)*@)?(\[({plain}|:)+\]|({plain})*)(:[0-9]*)?");
    let segments = format!("(/({plain}|[:@])*)*");
    let rest = format!("({plain}|[:@/?])*");
    grammar(&format!(
        r"(//{authority}{segments}|/?(({plain}|[:@])+{segments})?)(\?{rest})?(#{rest})?"
    ))
});

/// The grammar of a URI template (RFC 6570).
static URI_TEMPLATE: Grammar = LazyLock::new(|| {
    let escape = "%[0-9A-Fa-f]{2}";
    let name = format!("([0-9A-Za-z_]|{escape})+");
    let variable = format!(r"{name}(\.{name})*(:[1-9][0-9]{{0,3}}|\*)?");
    grammar(&format!(
        r#"([^\x00-\x20\x7F"%<>\\^`{{|}}]|{escape}|\{{[+#./;?&=,!@|]?{variable}(,{variable})*\}})*"#
    ))
});

fn grammar(pattern: &str) -> Option<Regex> {
    Regex::new(&format!("^({pattern})$")).ok()
}

fn matches(grammar: &Grammar, text: &str) -> bool {
    grammar.as_ref().is_some_and(|regex| regex.is_match(text))
}

/// Parses decimal fields that have exactly these widths.
fn fields<const N: usize>(text: &str, separator: char, widths: [usize; N]) -> Option<[i16; N]> {
    let mut parts = text.split(separator);
    let mut values = [0; N];
    for (value, width) in values.iter_mut().zip(widths) {
        *value = parts
            .next()
            .filter(|part| part.len() == width && is_digits(part))?
            .parse()
            .ok()?;
    }
    parts.next().is_none().then_some(values)
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn is_date(text: &str) -> bool {
    fields(text, '-', [4, 2, 2])
        .is_some_and(|[year, month, day]| jiff::civil::Date::new(year, month as i8, day as i8).is_ok())
}

/// RFC 3339's `full-time`, in which a leap second is the last one of a day in UTC.
fn is_time(text: &str) -> bool {
    let Some((time, zone)) = text.find(['Z', 'z', '+', '-']).map(|at| text.split_at(at)) else {
        return false;
    };
    let offset = match (&zone[..1], fields(&zone[1..], ':', [2, 2])) {
        ("Z" | "z", _) if zone.len() == 1 => 0,
        ("+", Some([hours @ ..24, minutes @ ..60])) => hours * 60 + minutes,
        ("-", Some([hours @ ..24, minutes @ ..60])) => -(hours * 60 + minutes),
        _ => return false,
    };
    let (time, fraction) = time.split_once('.').unwrap_or((time, "0"));
    is_digits(fraction)
        && match fields(time, ':', [2, 2, 2]) {
            Some([..24, ..60, ..60]) => true,
            Some([hour @ ..24, minute @ ..60, 60]) => (hour * 60 + minute + 1 - offset) % (24 * 60) == 0,
            _ => false,
        }
}

fn is_date_time(text: &str) -> bool {
    text.split_once(['T', 't'])
        .is_some_and(|(date, time)| is_date(date) && is_time(time))
}

/// Checks a host name's structure, but not IDNA's rules for characters beyond ASCII, which need Unicode tables.
fn is_hostname(text: &str) -> bool {
    let is_allowed = |c: char| {
        c == '-' || c.is_ascii_alphanumeric() || !(c.is_ascii() || c.is_control() || c.is_whitespace())
    };
    text.chars().count() <= 253
        && text
            .split(['.', '\u{3002}', '\u{FF0E}', '\u{FF61}'])
            .all(|label| {
                (1..=63).contains(&label.chars().count())
                    && label.trim_matches('-') == label
                    && label.chars().all(is_allowed)
            })
}

fn is_email(text: &str) -> bool {
    text.rsplit_once('@').is_some_and(|(local, domain)| {
        let literal = domain.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        matches(&LOCAL_PART, local)
            && match literal.map(|address| (address, address.strip_prefix("IPv6:"))) {
                Some((_, Some(address))) => address.parse::<Ipv6Addr>().is_ok(),
                Some((address, None)) => address.parse::<Ipv4Addr>().is_ok(),
                None => is_hostname(domain),
            }
    })
}

fn split_scheme(text: &str) -> Option<(&str, &str)> {
    text.split_once(':')
        .filter(|(scheme, _)| !scheme.contains(['/', '?', '#']))
}

fn is_iri(text: &str) -> bool {
    split_scheme(text).is_some_and(|(scheme, rest)| {
        scheme.starts_with(|c: char| c.is_ascii_alphabetic())
            && scheme
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c))
            && is_hierarchy(rest)
    })
}

fn is_iri_reference(text: &str) -> bool {
    if split_scheme(text).is_some() {
        is_iri(text)
    } else {
        is_hierarchy(text)
    }
}

fn is_hierarchy(text: &str) -> bool {
    let literal = text.split(['[', ']']).nth(1);
    matches(&HIERARCHY, text)
        && literal
            .is_none_or(|address| address.starts_with(['v', 'V']) || address.parse::<Ipv6Addr>().is_ok())
}

fn is_json_pointer(text: &str) -> bool {
    (text.is_empty() || text.starts_with('/'))
        && text
            .split('~')
            .skip(1)
            .all(|escaped| escaped.starts_with(['0', '1']))
}

fn is_relative_json_pointer(text: &str) -> bool {
    let (levels, rest) = text.split_at(text.find(['/', '#']).unwrap_or(text.len()));
    is_digits(levels) && (levels == "0" || !levels.starts_with('0')) && (rest == "#" || is_json_pointer(rest))
}
