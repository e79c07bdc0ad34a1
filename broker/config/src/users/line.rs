//! One line of a users file: `NAME SECRET [account=ACCOUNT] [role=ROLE]`.

use std::fmt;

use mainstem_auth::check_stored;

const BLANKS: [char; 2] = [' ', '\t'];

/// The role with full access and all administration rights, unless `auth.roles` defines one of this name.
pub const ADMINISTRATOR: &str = "administrator";

/// The fields of a user's line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Line<'a> {
    pub name: &'a str,
    /// A password, in plaintext or hashed.
    pub secret: &'a str,
    pub account: Option<&'a str>,
    pub role: Option<&'a str>,
}

/// A syntax error in a line, with its column.
#[derive(Debug, PartialEq, Eq)]
pub struct LineError {
    pub column: usize,
    pub text: String,
}

/// Returns the line's user name; `None` for a blank line or a comment.
pub fn name_of(text: &str) -> Option<&str> {
    let name = text.split(BLANKS).find(|field| !field.is_empty())?;
    (!name.starts_with('#')).then_some(name)
}

/// Whether `text` is valid as a field: non-empty, without whitespace or control characters.
pub fn is_field(text: &str) -> bool {
    !text.is_empty() && !text.contains(|c: char| c.is_whitespace() || c.is_control())
}

/// Returns the value of the line's last field `key=VALUE`, even if the line is malformed.
pub fn option_of<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    let fields = text.split_whitespace().skip(1);
    fields.filter_map(|field| value_of(field, key)).last()
}

fn value_of<'a>(field: &'a str, key: &str) -> Option<&'a str> {
    let (name, value) = field.split_once('=')?;
    name.eq_ignore_ascii_case(key).then_some(value)
}

impl<'a> Line<'a> {
    /// Parses a line without its terminator; `None` for a blank line or a comment.
    ///
    /// # Errors
    /// The line is malformed. The message quotes no field, because any of them may contain the password, as in `NAME:PASSWORD`.
    pub fn read(text: &'a str) -> Result<Option<Self>, LineError> {
        let Some(name) = name_of(text) else {
            return Ok(None);
        };
        let error_at = |field: &str, message: String| LineError {
            column: 1 + field.as_ptr() as usize - text.as_ptr() as usize,
            text: message,
        };
        let mut fields = text.split(BLANKS).filter(|field| !field.is_empty()).skip(1);
        if !is_field(name) {
            return Err(error_at(
                name,
                "the user name contains whitespace or control characters".into(),
            ));
        }
        let Some(secret) = fields.next() else {
            return Err(error_at(
                name,
                "the user has no password; expected NAME PASSWORD".into(),
            ));
        };
        if ["account", "role"]
            .iter()
            .any(|key| value_of(secret, key).is_some())
        {
            let message = "the password is missing; if it begins with role= or account=, store its hash instead (mainstem user set)";
            return Err(error_at(secret, message.into()));
        }
        if !is_field(secret) {
            return Err(error_at(
                secret,
                "the password contains whitespace; use a password hash instead".into(),
            ));
        }
        check_stored(secret).map_err(|message| error_at(secret, message.to_string()))?;
        let mut line = Self {
            name,
            secret,
            account: None,
            role: None,
        };
        for field in fields {
            let (slot, value) = match field.split_once('=') {
                Some(("account", value)) => (&mut line.account, value),
                Some(("role", value)) => (&mut line.role, value),
                _ => {
                    let message = "unexpected field after the password (which cannot contain spaces); allowed: account=NAME, role=NAME";
                    return Err(error_at(field, message.into()));
                }
            };
            if !is_field(value) || slot.replace(value).is_some() {
                let message = "the field is empty or repeated; allowed: one name";
                return Err(error_at(field, message.into()));
            }
        }
        Ok(Some(line))
    }
}

impl fmt::Display for Line<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.name, self.secret)?;
        for (key, value) in [("account", self.account), ("role", self.role)] {
            if let Some(value) = value {
                write!(f, " {key}={value}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn parses_fields_and_skips_comments() {
        let line = Line::read("\t a  s=#1 role=r\taccount=A ").unwrap().unwrap();
        assert_eq!((line.name, line.secret), ("a", "s=#1"));
        assert_eq!((line.account, line.role), (Some("A"), Some("r")));
        for blank in ["", "  ", "# a b", " #"] {
            assert_eq!(Line::read(blank), Ok(None), "{blank:?}");
        }
    }

    #[test]
    fn errors_do_not_reveal_the_secret() {
        for (text, column, part) in [
            ("  alice", 3, "has no password"),
            ("a:s3cret", 1, "has no password"),
            ("a\u{a0}s3cret role=r", 1, "whitespace"),
            ("a  role=s3cret", 4, "password is missing"),
            ("a Account=s3cret role=r", 3, "password is missing"),
            ("a s3cret sacred", 10, "after the password"),
            ("a s3cret role=", 10, "empty or repeated"),
            ("a s3cret role=a role=b", 17, "empty or repeated"),
            ("a s3\u{a0}cret", 3, "whitespace"),
            ("a SCRAM-SHA-256$4096:s3cret", 3, "SCRAM"),
            ("a $2b$10$s3cret", 3, "bcrypt"),
        ] {
            let error = Line::read(text).unwrap_err();
            assert_eq!(error.column, column, "{text}");
            assert!(
                error.text.contains(part)
                    && !["cret", "sacred"]
                        .iter()
                        .any(|secret| error.text.contains(secret)),
                "{text}: {}",
                error.text
            );
        }
    }

    proptest! {
        #[test]
        fn a_line_reads_back(name in "[^#\\s\\pC][^\\s\\pC]{0,5}", secret in "x[^\\s\\pC]{0,9}", role in "[a-z=]{1,3}") {
            let line = Line { name: &name, secret: &secret, account: None, role: Some(&role) };
            let text = line.to_string();
            prop_assert_eq!(Line::read(&text), Ok(Some(line)));
        }

        #[test]
        fn no_text_makes_it_panic(text in any::<String>()) {
            let _ = Line::read(&text);
        }
    }
}
