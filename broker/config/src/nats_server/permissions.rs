//! The `permissions` block: the subjects that a user may publish and subscribe to.

use mainstem_core::config::{Permissions, ResponsePermission, SubjectPermission};
use mainstem_text::duration;
use nats_conf::{Node, Value};

use super::reading::{ReadResult, Report, error_at, go_type, integer, map};
use super::subject;

pub(super) fn permissions(node: &Node, report: &mut Report) -> ReadResult<Permissions> {
    let Value::Map(map) = &node.value else {
        let found = display_value(&node.value);
        return Err(error_at(
            node,
            format_args!("Expected permissions to be a map/struct, got {found}"),
        ));
    };
    let mut permissions = Permissions::default();
    report.each_key(map, |report, key, written, node| {
        match key {
            "pub" | "publish" | "import" => {
                permissions.publish = read_subject_permission(node, false, report)?
            }
            "sub" | "subscribe" | "export" => {
                permissions.subscribe = read_subject_permission(node, true, report)?
            }
            "publish_allow_responses" | "allow_responses" => {
                permissions.allow_responses = read_response_permission(node, report)?
            }
            _ => report_unknown_field(written, node, "parsing permissions", report),
        }
        Ok(())
    });
    // Without an explicit allow list, `allow_responses` denies all other publishing.
    if permissions.allow_responses.is_some() {
        permissions.publish.allow.get_or_insert_default();
    }
    Ok(permissions)
}

fn report_unknown_field(key: &str, node: &Node, context: &str, report: &mut Report) {
    if !node.is_variable {
        report.error(error_at(node, format_args!("Unknown field {key:?} {context}")));
    }
}

/// Reads one subject, an array of subjects, or a map with `allow` and `deny`.
fn read_subject_permission(
    node: &Node,
    with_queue: bool,
    report: &mut Report,
) -> ReadResult<SubjectPermission> {
    let mut permission = SubjectPermission::default();
    let Value::Map(map) = &node.value else {
        permission.allow = allow_list(read_subject_list(node, with_queue)?);
        return Ok(permission);
    };
    report.each_key(map, |report, key, written, node| {
        match key {
            "allow" => permission.allow = allow_list(read_subject_list(node, with_queue)?),
            "deny" => permission.deny = read_subject_list(node, with_queue)?,
            _ if node.is_variable => {}
            _ => report.error(error_at(
                node,
                format_args!(
                    "Unknown field name {written:?} parsing subject permissions, only 'allow' or 'deny' are permitted"
                ),
            )),
        }
        Ok(())
    });
    Ok(permission)
}

/// nats-server treats an empty allow list as absent, which allows everything.
fn allow_list(subjects: Vec<String>) -> Option<Vec<String>> {
    (!subjects.is_empty()).then_some(subjects)
}

pub(super) fn read_subject_list(node: &Node, with_queue: bool) -> ReadResult<Vec<String>> {
    let subjects = match &node.value {
        Value::String(subject) => vec![subject.clone()],
        Value::Array(nodes) => nodes
            .iter()
            .map(|node| match &node.value {
                Value::String(subject) => Ok(subject.clone()),
                _ => Err(error_at(
                    node,
                    "Subject in permissions array cannot be cast to string",
                )),
            })
            .collect::<ReadResult<_>>()?,
        other => {
            let found = go_type(other);
            let reason =
                format!("Expected subject permissions to be a subject, or array of subjects, got {found}");
            return Err(error_at(node, reason));
        }
    };
    subject::check(&subjects, with_queue).map_err(|reason| error_at(node, reason))?;
    Ok(subjects)
}

fn read_response_permission(node: &Node, report: &mut Report) -> ReadResult<Option<ResponsePermission>> {
    match node.value {
        Value::Bool(false) => return Ok(None),
        Value::Bool(true) => return Ok(Some(ResponsePermission::default())),
        Value::Map(_) => {}
        _ => {
            return Err(error_at(
                node,
                "error parsing response permissions, expected a boolean or a map",
            ));
        }
    }
    let mut permission = ResponsePermission::default();
    report.each_key(map(node)?, |report, key, written, node| {
        match key {
            "max" | "max_msgs" | "max_messages" | "max_responses" => match integer(node)? {
                0 => {}
                max => permission.max_messages = max.max(-1),
            },
            "expires" | "expiration" | "ttl" => match expiry_ns(node)? {
                0 => {}
                ns if ns < 0 => permission.expires_ms = -1,
                ns => permission.expires_ms = i64::try_from(duration::to_ms(ns)).unwrap_or(i64::MAX),
            },
            _ => report_unknown_field(written, node, "parsing permissions", report),
        }
        Ok(())
    });
    Ok(Some(permission))
}

fn expiry_ns(node: &Node) -> ReadResult<i64> {
    match &node.value {
        Value::String(text) => duration::parse(text)
            .map_err(|error| error_at(node, format_args!("error parsing expires: {error}"))),
        _ => Err(error_at(node, "error parsing expires, not a duration string")),
    }
}

/// Formats a value for an error message.
pub(super) fn display_value(value: &Value) -> String {
    match value {
        Value::String(text) | Value::Datetime(text) => text.clone(),
        Value::Bool(on) => on.to_string(),
        Value::Integer(number) => number.to_string(),
        Value::Float(number) => number.to_string(),
        Value::Array(_) | Value::Map(_) => go_type(value).to_owned(),
    }
}
