//! Pull request bodies, which are empty, a batch size, or JSON.

use bytes::Bytes;
use mainstem_streams::{PullPriority, PullRequest, Window};

use super::json::{self, request::NextRequest};

/// Group names and pin IDs are truncated to this length to bound a waiting request's size. Valid ones are shorter, so truncation
/// never creates a match.
const MAX_NAME_CHARS: usize = 32;

/// Parses a pull request.
///
/// # Errors
/// The text that follows `400 Bad Request - ` in the status.
pub(crate) fn parse(body: &[u8], reply: Bytes) -> Result<PullRequest, String> {
    let body = body.trim_ascii();
    let request = PullRequest {
        batch: 1,
        reply,
        ..PullRequest::default()
    };
    if body.starts_with(b"{") {
        return apply_json(&parse_json(body)?, request);
    }
    let batch = std::str::from_utf8(body).ok().and_then(|text| text.parse().ok());
    Ok(PullRequest {
        batch: batch.unwrap_or(1),
        is_bare: true,
        ..request
    })
}

/// Encodes a pull request body; the inverse of [`parse`].
pub(crate) fn write(request: &PullRequest) -> String {
    let PullRequest {
        batch,
        expires_ns,
        no_wait,
        max_bytes,
        idle_heartbeat_ns,
        reply: _,
        requester: _,
        window,
        priority,
        is_bare,
    } = request;
    if *is_bare {
        return batch.to_string();
    }
    let priority = priority.as_deref().map_or_else(String::new, write_priority);
    let window = window.map_or_else(String::new, |window| {
        let drain = if window.is_drain {
            r#","mainstem_drain":true"#
        } else {
            ""
        };
        format!(r#","mainstem_window":[{},{}]{drain}"#, window.seen, window.credit)
    });
    format!(
        r#"{{"batch":{batch},"expires":{expires_ns},"no_wait":{no_wait},"max_bytes":{max_bytes},"idle_heartbeat":{idle_heartbeat_ns}{window}{priority}}}"#
    )
}

fn write_priority(options: &PullPriority) -> String {
    let [group, id] = [&options.group, &options.pin_id].map(|text| serde_json::Value::from(text.as_str()));
    format!(
        r#","group":{group},"id":{id},"min_pending":{},"min_ack_pending":{},"priority":{}"#,
        options.min_pending, options.min_ack_pending, options.priority
    )
}

fn parse_json(body: &[u8]) -> Result<NextRequest, String> {
    mainstem_text::json::from_slice(body).or_else(|error| {
        // async-nats sends `null` for unset fields, which only the slower fallback parser accepts.
        json::parse_body(body, false).map_err(|_| error.to_string())
    })
}

fn apply_json(next: &NextRequest, request: PullRequest) -> Result<PullRequest, String> {
    if next.idle_heartbeat > 0 && next.idle_heartbeat.saturating_mul(2) > next.expires {
        return Err("heartbeat value too large".to_owned());
    }
    let priority = PullPriority {
        group: next.group.chars().take(MAX_NAME_CHARS).collect(),
        pin_id: next.id.chars().take(MAX_NAME_CHARS).collect(),
        min_pending: next.min_pending,
        min_ack_pending: next.min_ack_pending,
        priority: next.priority,
    };
    let positive = |number: i64| u64::try_from(number).unwrap_or(0);
    Ok(PullRequest {
        batch: positive(next.batch).max(1),
        // A negative expiry means that the request has already expired.
        expires_ns: if next.expires < 0 {
            1
        } else {
            positive(next.expires)
        },
        no_wait: next.no_wait,
        priority: (priority != PullPriority::default()).then(|| Box::new(priority)),
        max_bytes: positive(next.max_bytes),
        idle_heartbeat_ns: positive(next.idle_heartbeat),
        window: next.mainstem_window.map(|(seen, credit)| Window {
            seen,
            credit,
            is_drain: next.mainstem_drain,
        }),
        ..request
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_pull_request_forms_parse() {
        let parse = |body: &str| super::parse(body.as_bytes(), Bytes::from_static(b"r"));
        assert_eq!(parse("").unwrap().batch, 1);
        assert_eq!(parse(" 25 ").unwrap().batch, 25);
        assert_eq!(parse("junk").unwrap().batch, 1);
        let full =
            parse(r#"{"batch":7,"expires":9,"no_wait":true,"max_bytes":3,"idle_heartbeat":4,"group":"g"}"#);
        let expected = PullRequest {
            batch: 7,
            expires_ns: 9,
            no_wait: true,
            max_bytes: 3,
            idle_heartbeat_ns: 4,
            reply: Bytes::from_static(b"r"),
            requester: Bytes::new(),
            window: None,
            priority: Some(Box::new(PullPriority {
                group: "g".into(),
                ..PullPriority::default()
            })),
            is_bare: false,
        };
        assert_eq!(parse(&write(&expected)), full);
        assert_eq!(full, Ok(expected));
        assert_eq!(parse(r#"{"expires":-5}"#).unwrap().expires_ns, 1);
        assert_eq!(
            parse(r#"{"idle_heartbeat":5,"expires":9}"#),
            Err("heartbeat value too large".into())
        );
        assert_eq!(parse(r#"{"batch":3,"max_bytes":null}"#).unwrap().batch, 3);
        assert!(parse(r#"{"batch":"a"}"#).is_err());
    }
}
