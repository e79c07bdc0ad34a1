//! Distinguished names: read from certificates, parsed from RFC 4514 text, and formatted as Go prints them.

use x509_parser::asn1_rs::{Any, Tag};
use x509_parser::prelude::X509Name;

/// The attribute types for which nats-server has a short name.
const SHORT_NAMES: [(&str, &str); 10] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.5", "SERIALNUMBER"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("2.5.4.17", "POSTALCODE"),
    (DOMAIN_COMPONENT, "DC"),
];
const DOMAIN_COMPONENT: &str = "0.9.2342.19200300.100.1.25";

/// The order in which Go's `pkix.Name` lists known attributes, regardless of their order in the certificate.
const GO_ORDER: [&str; 9] = [
    "C",
    "O",
    "OU",
    "L",
    "ST",
    "STREET",
    "POSTALCODE",
    "CN",
    "SERIALNUMBER",
];

/// The subject of a certificate: relative names in the certificate's order, each a set of (dotted OID, value).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subject(Vec<Vec<(String, String)>>);

impl Subject {
    /// `None` when an attribute is malformed or not a string.
    pub(super) fn from_x509(name: &X509Name<'_>) -> Option<Self> {
        let names = name.iter().map(|relative| {
            relative
                .iter()
                .map(|pair| Some((pair.attr_type().to_id_string(), decode_string(pair.attr_value())?)))
                .collect::<Option<Vec<_>>>()
        });
        names.collect::<Option<_>>().map(Self)
    }

    /// Formats like Go's `Subject.ToRDNSequence().String()`: known attributes only, in Go's fixed order, with multiple values of
    /// a type joined by `+`.
    pub fn to_go_string(&self) -> String {
        let mut parts = Vec::new();
        for short in GO_ORDER.iter().rev() {
            let mut values: Vec<&str> = self.values(short).collect();
            if matches!(*short, "CN" | "SERIALNUMBER") {
                values = values
                    .into_iter()
                    .next_back()
                    .into_iter()
                    .filter(|value| !value.is_empty())
                    .collect();
            }
            if !values.is_empty() {
                let pairs: Vec<_> = values
                    .iter()
                    .map(|value| format!("{short}={}", escape(value)))
                    .collect();
                parts.push(pairs.join("+"));
            }
        }
        parts.join(",")
    }

    /// The domain components as nats-server appends them to Go's string: `DC=a,DC=b`, in the certificate's order.
    pub fn domain_components(&self) -> String {
        self.values("DC")
            .map(|value| format!("DC={value}"))
            .collect::<Vec<_>>()
            .join(",")
    }

    /// Converts to a comparable name. Returns `None` if an attribute has no short name.
    pub fn distinguished_name(&self) -> Option<DistinguishedName> {
        let mut names = Vec::with_capacity(self.0.len());
        for relative in self.0.iter().rev().filter(|relative| !relative.is_empty()) {
            let pairs = relative
                .iter()
                .rev()
                .map(|(oid, value)| Some((short_name(oid)?.to_owned(), value.clone())));
            names.push(RelativeName(pairs.collect::<Option<_>>()?));
        }
        Some(DistinguishedName(names))
    }

    fn values(&self, short: &str) -> impl Iterator<Item = &str> {
        let pairs = self.0.iter().flatten();
        pairs
            .filter(move |(oid, _)| short_name(oid) == Some(short))
            .map(|(_, value)| value.as_str())
    }
}

/// A distinguished name in the order of its text form: most specific part first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DistinguishedName(Vec<RelativeName>);

/// A relative distinguished name: (type, value) pairs. Equality ignores their order and the case of types.
#[derive(Clone, Debug)]
struct RelativeName(Vec<(String, String)>);

impl PartialEq for RelativeName {
    fn eq(&self, other: &Self) -> bool {
        let contains = |names: &Self, (kind, value): &(String, String)| {
            names
                .0
                .iter()
                .any(|(k, v)| k.eq_ignore_ascii_case(kind) && v == value)
        };
        self.0.len() == other.0.len()
            && self.0.iter().all(|pair| contains(other, pair))
            && other.0.iter().all(|pair| contains(self, pair))
    }
}

impl Eq for RelativeName {}

impl DistinguishedName {
    /// Parses RFC 4514 text, for example `CN=bob,OU=dev,O=acme`. Returns `None` for invalid text and for `#` BER values.
    pub fn parse(text: &str) -> Option<Self> {
        let mut names = Vec::new();
        let mut relative = Vec::new();
        let mut rest = text;
        while !rest.trim_start_matches(' ').is_empty() {
            let (kind, after_kind) = rest.split_once('=')?;
            let kind = kind.trim_matches(' ');
            if kind.is_empty() || kind.contains(['\\', ',', '+']) || after_kind.starts_with('#') {
                return None;
            }
            let (value, end, after) = parse_value(after_kind)?;
            relative.push((kind.to_owned(), value));
            if end != Some('+') {
                names.push(RelativeName(std::mem::take(&mut relative)));
            }
            rest = after;
        }
        relative.is_empty().then_some(Self(names))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether both have the same relative names, in any order.
    pub fn has_same_parts(&self, other: &Self) -> bool {
        let mut left: Vec<_> = other.0.iter().collect();
        self.0.len() == other.0.len()
            && self.0.iter().all(
                |part| match left.iter().position(|candidate| *candidate == part) {
                    Some(at) => {
                        left.swap_remove(at);
                        true
                    }
                    None => false,
                },
            )
    }
}

impl std::fmt::Display for DistinguishedName {
    /// RFC 2253 form.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for (i, RelativeName(pairs)) in self.0.iter().enumerate() {
            for (j, (kind, value)) in pairs.iter().enumerate() {
                let separator = if j > 0 {
                    "+"
                } else if i > 0 {
                    ","
                } else {
                    ""
                };
                write!(f, "{separator}{kind}={}", escape(value))?;
            }
        }
        Ok(())
    }
}

/// Parses one value up to an unescaped `,` or `+`. Returns the value, the separator and the remaining text.
fn parse_value(text: &str) -> Option<(String, Option<char>, &str)> {
    let bytes = text.as_bytes();
    let mut value = Vec::new();
    let mut kept = 0;
    let mut at = 0;
    let mut separator = None;
    while let Some(&byte) = bytes.get(at) {
        at += 1;
        match byte {
            b',' | b'+' => {
                separator = Some(char::from(byte));
                break;
            }
            b'\\' => {
                let (unescaped, len) = unescape(&bytes[at..])?;
                value.push(unescaped);
                at += len;
                kept = value.len();
            }
            b' ' if value.is_empty() => {}
            _ => {
                value.push(byte);
                if byte != b' ' {
                    kept = value.len();
                }
            }
        }
    }
    value.truncate(kept);
    Some((String::from_utf8(value).ok()?, separator, text.get(at..)?))
}

/// Decodes the special character or two hex digits after a backslash. Returns the byte and the input length consumed.
fn unescape(after: &[u8]) -> Option<(u8, usize)> {
    let &first = after.first()?;
    if b" \"#+,;<=>\\".contains(&first) {
        return Some((first, 1));
    }
    let digit = |byte: u8| {
        char::from(byte)
            .to_digit(16)
            .and_then(|digit| u8::try_from(digit).ok())
    };
    Some((digit(first)? << 4 | digit(*after.get(1)?)?, 2))
}

fn escape(value: &str) -> String {
    let mut escaped = String::with_capacity(value.len());
    for (at, c) in value.char_indices() {
        let special = match c {
            ',' | '+' | '"' | '\\' | '<' | '>' | ';' => true,
            ' ' => at == 0 || at == value.len() - 1,
            '#' => at == 0,
            _ => false,
        };
        if special {
            escaped.push('\\');
        }
        escaped.push(c);
    }
    escaped
}

fn short_name(oid: &str) -> Option<&'static str> {
    SHORT_NAMES
        .iter()
        .find(|(dotted, _)| *dotted == oid)
        .map(|(_, short)| *short)
}

fn decode_string(value: &Any<'_>) -> Option<String> {
    match value.tag() {
        Tag::Utf8String | Tag::NumericString | Tag::PrintableString | Tag::TeletexString | Tag::Ia5String => {
            String::from_utf8(value.data.to_vec()).ok()
        }
        Tag::BmpString => String::from_utf16be(value.data).ok(),
        _ => None,
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn subject(pairs: &[(&str, &str)]) -> Subject {
        Subject(
            pairs
                .iter()
                .map(|(oid, value)| vec![((*oid).to_owned(), (*value).to_owned())])
                .collect(),
        )
    }

    #[test]
    fn go_lists_known_attributes_in_its_own_order() {
        let subject = subject(&[
            ("0.9.2342.19200300.100.1.25", "com"),
            ("2.5.4.3", "bob, the #1"),
            ("2.5.4.11", "a"),
            ("2.5.4.11", "b"),
            ("2.5.4.10", "acme"),
        ]);
        assert_eq!(subject.to_go_string(), "CN=bob\\, the #1,OU=a+OU=b,O=acme");
        assert_eq!(subject.domain_components(), "DC=com");
        let name = subject.distinguished_name().unwrap();
        assert_eq!(name.to_string(), "O=acme,OU=b,OU=a,CN=bob\\, the #1,DC=com");
        assert_eq!(DistinguishedName::parse(&name.to_string()).unwrap(), name);
    }

    #[test]
    fn text_form_is_read_as_rfc_4514_says() {
        let parse = DistinguishedName::parse;
        assert_eq!(
            parse("CN=a, ou = b ,O=c").unwrap(),
            parse("cn=a,OU=b,o=c").unwrap()
        );
        assert_eq!(parse("CN=x+OU=y,O=z").unwrap(), parse("OU=y+CN=x,O=z").unwrap());
        assert_eq!(parse("CN=\\41\\,b\\ ").unwrap().to_string(), "CN=A\\,b\\ ");
        assert_ne!(parse("CN=a,O=b").unwrap(), parse("O=b,CN=a").unwrap());
        assert!(
            parse("CN=a,O=b")
                .unwrap()
                .has_same_parts(&parse("O=b,CN=a").unwrap())
        );
        assert!(
            !parse("CN=a,CN=a")
                .unwrap()
                .has_same_parts(&parse("CN=a,CN=b").unwrap())
        );
        for bad in ["bob", "=x", "CN=#0401", "CN=a\\", "CN=a+", "CN=a\\g1"] {
            assert!(parse(bad).is_none(), "{bad}");
        }
    }
}
