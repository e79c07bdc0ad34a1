//! Media types, and JSON of bounded depth.

use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::http::{HeaderMap, StatusCode};
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::app::Rejection;

const MAX_JSON_DEPTH: usize = 100;

/// `Content-Type` in lower case, without parameters.
pub fn media_type(headers: &HeaderMap) -> Option<String> {
    let value = String::from_utf8_lossy(headers.get(CONTENT_TYPE)?.as_bytes());
    Some(value.split(';').next()?.trim().to_ascii_lowercase())
}

/// Returns the offered media type that `Accept` ranks highest. Ties go to the first offered.
pub fn negotiate<'a>(headers: &HeaderMap, offered: &[&'a str]) -> Option<&'a str> {
    let ranges = || {
        let values = headers
            .get_all(ACCEPT)
            .into_iter()
            .filter_map(|value| value.to_str().ok());
        values
            .flat_map(|value| value.split(','))
            .filter(|range| !range.trim().is_empty())
    };
    if ranges().next().is_none() {
        return offered.first().copied();
    }
    let ranked = offered.iter().rev().filter_map(|offer| {
        let (specificity, quality) = ranges().filter_map(|range| rank(range, offer)).max()?;
        (quality > 0).then_some(((quality, specificity), *offer))
    });
    ranked.max_by_key(|(rank, _)| *rank).map(|(_, offer)| offer)
}

/// The specificity and quality of a media range, if it matches.
fn rank(range: &str, offer: &str) -> Option<(u8, u16)> {
    let mut parts = range.split(';').map(str::trim);
    let specificity = match parts.next()? {
        "*/*" | "*" => 0,
        kind if kind.ends_with("/*") && offer.starts_with(&kind[..kind.len() - 1]) => 1,
        kind if kind.eq_ignore_ascii_case(offer) => 2,
        _ => return None,
    };
    let quality = parts.find_map(|part| part.strip_prefix("q=")?.parse::<f32>().ok());
    Some((specificity, (quality.unwrap_or(1.0) * 1000.0) as u16))
}

/// Parses a JSON request body.
///
/// # Errors
/// 400 if the body is malformed or nested too deeply, 422 if it has the wrong shape.
pub fn parse_json<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, Rejection> {
    // Check the nesting depth first: serde_json's own limit does not cover raw or ignored values.
    JsonScanner::default().scan(body)?;
    mainstem_text::json::check_keys(body)
        .map_err(|reason| Rejection::new(StatusCode::BAD_REQUEST, reason))?;
    serde_json::from_slice(body).map_err(|error| match serde_json::from_slice::<IgnoredAny>(body) {
        Ok(_) => Rejection::new(
            StatusCode::UNPROCESSABLE_ENTITY,
            format!("invalid request body: {error}"),
        ),
        Err(error) => {
            let values = serde_json::Deserializer::from_slice(body).into_iter::<IgnoredAny>();
            let hint = if values.take(2).filter(Result::is_ok).count() == 2 {
                "; send one JSON value per request"
            } else {
                ""
            };
            Rejection::new(StatusCode::BAD_REQUEST, format!("malformed JSON: {error}{hint}"))
        }
    })
}

/// Finds the end of a JSON object or array that arrives in pieces, without validating it.
#[derive(Default)]
pub struct JsonScanner {
    position: usize,
    depth: usize,
    in_string: bool,
}

impl JsonScanner {
    /// Resumes scanning. `text` must start with the text of the previous call. Once the value is complete, returns its length
    /// and resets.
    ///
    /// # Errors
    /// The value is nested too deeply.
    pub fn scan(&mut self, text: &[u8]) -> Result<Option<usize>, Rejection> {
        while let Some(byte) = text.get(self.position) {
            self.position += 1;
            match (self.in_string, byte) {
                (_, b'"') => self.in_string = !self.in_string,
                (true, b'\\') => self.position += 1,
                (true, _) => {
                    let rest = &text[self.position..];
                    self.position += memchr::memchr2(b'"', b'\\', rest).unwrap_or(rest.len());
                }
                (false, b'{' | b'[') if self.depth == MAX_JSON_DEPTH => {
                    let message = format!("JSON is nested more than {MAX_JSON_DEPTH} levels deep");
                    return Err(Rejection::new(StatusCode::BAD_REQUEST, message));
                }
                (false, b'{' | b'[') => self.depth += 1,
                (false, b'}' | b']') if self.depth <= 1 => return Ok(Some(std::mem::take(self).position)),
                (false, b'}' | b']') => self.depth -= 1,
                (false, _) => {}
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_scanner_finds_the_same_end_however_the_text_is_split() {
        let value = br#" {"a": ["}", "\"]", "\\", {}], "": "x\\\"{"}"#;
        let text = [&value[..], b"{}"].concat();
        for split in 0..value.len() {
            let mut scanner = JsonScanner::default();
            assert_eq!(scanner.scan(&text[..split]), Ok(None));
            assert_eq!(scanner.scan(&text), Ok(Some(value.len())));
        }
    }

    #[test]
    fn json_errors_distinguish_syntax_depth_and_shape() {
        let status = |text: &str| {
            parse_json::<Vec<IgnoredAny>>(text.as_bytes()).map_or_else(|error| error.status.as_u16(), |_| 200)
        };
        let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
        assert_eq!(
            [
                status(&nested(MAX_JSON_DEPTH)),
                status(&nested(MAX_JSON_DEPTH + 1))
            ],
            [200, 400]
        );
        assert_eq!(["", "{", "[] x", "{}"].map(status), [400, 400, 400, 422]);
        let lines = parse_json::<IgnoredAny>(b"{}\n{}\n").unwrap_err();
        assert!(lines.message.ends_with("send one JSON value per request"));
    }

    #[test]
    fn negotiation_follows_quality_then_specificity() {
        for (accept, expected) in [
            ("", Some("a/x")),
            ("*/*", Some("a/x")),
            ("*/*, B/Y", Some("b/y")),
            ("a/x; q=0.5, b/*", Some("b/y")),
            ("a/x;q=0, */*;q=.2", Some("b/y")),
            ("text/html", None),
        ] {
            let headers = HeaderMap::from_iter([(ACCEPT, accept.parse().unwrap())]);
            assert_eq!(negotiate(&headers, &["a/x", "b/y"]), expected, "{accept}");
        }
    }
}
