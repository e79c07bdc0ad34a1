//! The URL prefix `/contexts/NAME`, which lets a client without support for schema contexts work inside a context.

use axum::extract::Request;
use axum::http::{StatusCode, Uri};
use front_http_common::Rejection;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::registry::render::Failure;

/// Moves the context from the start of the path into the subjects that the request names.
pub async fn qualify_subjects(mut request: Request) -> Result<Request, Failure> {
    let uri = request.uri();
    let prefixed = uri.path().strip_prefix("/contexts/");
    if let Some((context, path)) = prefixed.and_then(|rest| rest.split_once('/')) {
        let target = rewrite(context, path, uri.query().unwrap_or_default());
        *request.uri_mut() =
            target.ok_or_else(|| Rejection::new(StatusCode::BAD_REQUEST, "Invalid context"))?;
    }
    Ok(request)
}

fn rewrite(context: &str, path: &str, query: &str) -> Option<Uri> {
    let context = percent_decode_str(context).decode_utf8().ok()?;
    let context = context.trim_matches(':');
    let prefix = match context.strip_prefix('.').unwrap_or(context) {
        "" => String::new(),
        name if name.contains(':') => return None,
        name => format!(":.{}:", utf8_percent_encode(name, NON_ALPHANUMERIC)),
    };
    // A subject that names its own context keeps it.
    let qualify = |subject: &str| {
        let decoded = percent_decode_str(subject).decode_utf8_lossy();
        let is_qualified = decoded.starts_with(":.") || decoded.starts_with(":*:");
        format!("{}{subject}", if is_qualified { "" } else { &prefix })
    };
    let segments: Vec<_> = path.split('/').filter(|segment| !segment.is_empty()).collect();
    let mut path: Vec<_> = segments.iter().map(|segment| (*segment).to_owned()).collect();
    let mut query: Vec<_> = query
        .split('&')
        .filter(|pair| !pair.is_empty())
        .map(str::to_owned)
        .collect();
    let mut qualify_parameter = |key: &str| {
        let given = query.iter().find_map(|pair| pair.strip_prefix(key));
        // If a query parameter is repeated, the first value wins, so the qualified value goes first.
        let pair = format!("{key}{}", qualify(given.unwrap_or_default()));
        query.insert(0, pair);
    };
    match segments[..] {
        ["subjects" | "config" | "mode", subject, ..] => path[1] = qualify(subject),
        ["compatibility", "subjects", subject, ..] => path[2] = qualify(subject),
        ["schemas", "ids" | "max-id", ..] => qualify_parameter("subject="),
        ["schemas" | "subjects"] => qualify_parameter("subjectPrefix="),
        ["config" | "mode"] if !prefix.is_empty() => {
            path.push(prefix.clone());
            // The client sees its context's settings as the global settings, so the lookup must always find a value.
            query.push("defaultToGlobal=true".to_owned());
        }
        _ => {}
    }
    format!("/{}?{}", path.join("/"), query.join("&")).parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_context_moves_into_subjects() {
        for (context, path, query, expected) in [
            (".a", "subjects/s/versions", "x=1", "/subjects/:.a:s/versions?x=1"),
            ("a", "subjects/%3A.b%3As", "", "/subjects/%3A.b%3As?"),
            ("%3A.a%3A", "/config/subjects", "", "/config/:.a:subjects?"),
            ("a&b", "subjects", "", "/subjects?subjectPrefix=:.a%26b:"),
            (".", "subjects", "", "/subjects?subjectPrefix="),
            (".", "mode", "", "/mode?"),
            (".a", "mode", "", "/mode/:.a:?defaultToGlobal=true"),
            (
                ".a",
                "schemas/ids/1",
                "subject=s",
                "/schemas/ids/1?subject=:.a:s&subject=s",
            ),
            (
                ".a",
                "compatibility/subjects/s/versions",
                "",
                "/compatibility/subjects/:.a:s/versions?",
            ),
            (".a", "schemas/types", "", "/schemas/types?"),
        ] {
            assert_eq!(rewrite(context, path, query).unwrap().to_string(), expected);
        }
        assert_eq!(rewrite("a:b", "subjects", ""), None);
    }
}
