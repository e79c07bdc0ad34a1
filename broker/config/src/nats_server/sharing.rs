//! An account's `exports` and `imports`.

use std::time::Duration;

use mainstem_core::config::{ExportConfig, ImportConfig, ResponseType, ShareKind};
use mainstem_text::duration;
use nats_conf::{Map, Node, Value};

use super::permissions::display_value;
use super::reading::{
    Located, ReadResult, Report, array_or, boolean, error_at, integer, map_or, text, text_array, text_or,
};

pub(super) fn read_exports(node: &Node, report: &mut Report) -> ReadResult<Located<ExportConfig>> {
    let mut exports = Vec::new();
    for node in array_or(node, "Exports should be an array, got %T")? {
        match map_or(node, "Export Items should be a map with type entry, got %T") {
            Ok(keys) => exports.extend(read_export(keys, report)),
            Err(error) => report.error(error),
        }
    }
    Ok(exports)
}

pub(super) fn read_imports(node: &Node, report: &mut Report) -> ReadResult<Located<ImportConfig>> {
    let mut imports: Located<ImportConfig> = Vec::new();
    for node in array_or(node, "Imports should be an array, got %T")? {
        let import = map_or(node, "Import Items should be a map with type entry, got %T")
            .map(|keys| read_import(keys, report));
        match import {
            Ok(Some(import)) => match duplicate_error(&imports, &import.0) {
                Some(reason) => report.error(error_at(node, reason)),
                None => imports.push(import),
            },
            Ok(None) => {}
            Err(error) => report.error(error),
        }
    }
    Ok(imports)
}

fn duplicate_error(earlier: &Located<ImportConfig>, import: &ImportConfig) -> Option<String> {
    fn service(import: &ImportConfig) -> Option<(&str, &str)> {
        let local = import.to.as_ref().unwrap_or(&import.subject);
        (import.kind == ShareKind::Service).then_some((&import.account, local))
    }
    let (account, local) = service(import)?;
    let (other, _) = earlier
        .iter()
        .find(|(other, _)| service(other) == Some((account, local)))?;
    Some(format!(
        "Duplicate service import subject {local:?}, previously used in import for account {account:?}, subject {:?}",
        other.subject
    ))
}

/// Finds the first `stream` or `service` key, on which the meaning of the other keys depends.
fn kind_of(keys: &Map) -> Option<(ShareKind, &Node)> {
    keys.iter()
        .find_map(|(key, node)| match key.to_lowercase().as_str() {
            "stream" => Some((ShareKind::Stream, node)),
            "service" => Some((ShareKind::Service, node)),
            _ => None,
        })
}

/// Reads an export. As in nats-server, an entry that is neither a stream nor a service is checked and then ignored.
fn read_export(keys: &Map, report: &mut Report) -> Option<(ExportConfig, nats_conf::Position)> {
    let kind = kind_of(keys);
    let is_stream = matches!(kind, Some((ShareKind::Stream, _)));
    let mut export = ExportConfig::default();
    let (mut has_type, mut has_threshold) = (false, false);
    report.each_key(keys, |report, key, written, node| {
        let check_service = |directive: &str| {
            if is_stream {
                return Err(error_at(
                    node,
                    format!("Detected {directive} directive on non-service"),
                ));
            }
            Ok(())
        };
        match key {
            "stream" | "service" if is_stream != (key == "stream") => {
                let other = if is_stream { "stream" } else { "service" };
                let subject = display_value(&node.value);
                let reason = format!("Detected {key} {subject:?} but already saw a {other}");
                return Err(error_at(node, reason));
            }
            "stream" | "service" => {
                let expected = format!("Expected {key} name to be string, got %T");
                text_or(node, &expected)?.clone_into(&mut export.subject);
            }
            "response" | "response_type" => {
                if std::mem::replace(&mut has_type, true) {
                    return Err(error_at(node, "Duplicate response type definition"));
                }
                export.response_type = read_response_type(node)?;
                check_service("response")?;
            }
            "threshold" | "response_threshold" | "response_max_time" | "response_time" => {
                if std::mem::replace(&mut has_threshold, true) {
                    return Err(error_at(node, "Duplicate response threshold detected"));
                }
                export.response_threshold = read_threshold(node)?;
                check_service("response")?;
            }
            "accounts" => {
                export.accounts = Some(text_array(node)?).filter(|accounts| !accounts.is_empty());
                if export.accounts.is_none() {
                    let notice = format!("{}: an export with an empty list of accounts is public", node.at);
                    report.notices.push(notice);
                }
            }
            "account_token_position" => {
                let position = u32::try_from(integer(node)?).unwrap_or(u32::MAX);
                export.account_token_position = (position > 0).then_some(position);
            }
            "latency" => {
                if !matches!(node.value, Value::String(_)) {
                    map_or(
                        node,
                        "Expected latency entry to be a map/struct or string, got %T",
                    )?;
                }
                check_service("latency")?;
                report.warn_unsupported(node, "latency tracking");
            }
            "allow_trace" => {
                check_service("allow_trace")?;
                check_allow_trace(node, report)?;
            }
            _ => report.unknown_field(written, node),
        }
        Ok(())
    });
    kind.map(|(kind, node)| (ExportConfig { kind, ..export }, node.at.clone()))
}

fn read_response_type(node: &Node) -> ReadResult<ResponseType> {
    let word = text_or(node, "Expected response type to be string, got %T")?;
    match word.to_lowercase().as_str() {
        "single" | "singleton" => Ok(ResponseType::Singleton),
        "stream" => Ok(ResponseType::Stream),
        "chunk" | "chunked" => Ok(ResponseType::Chunked),
        _ => Err(error_at(node, format_args!("Unknown response type: {word:?}"))),
    }
}

fn read_threshold(node: &Node) -> ReadResult<Option<Duration>> {
    const EXPECTED: &str = "Expected response threshold to be a parseable time duration, got";
    let text = text_or(node, &format!("{EXPECTED} %T"))?;
    let ns = duration::parse(text).map_err(|_| error_at(node, format_args!("{EXPECTED} {text:?}")))?;
    Ok((ns > 0).then(|| Duration::from_nanos(ns.unsigned_abs())))
}

fn check_allow_trace(node: &Node, report: &mut Report) -> ReadResult<()> {
    if boolean(node)? {
        report.warn_unsupported(node, "message tracing");
    }
    Ok(())
}

fn read_import(keys: &Map, report: &mut Report) -> Option<(ImportConfig, nats_conf::Position)> {
    let kind = kind_of(keys);
    let is_service = matches!(kind, Some((ShareKind::Service, _)));
    let mut import = ImportConfig::default();
    let non_empty = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    report.each_key(keys, |report, key, written, node| {
        match key {
            "stream" if is_service => {
                return Err(error_at(node, "Detected stream but already saw a service"));
            }
            "service" if !is_service => {
                return Err(error_at(node, "Detected service but already saw a stream"));
            }
            "stream" => read_source(&mut import, "Stream", node, report)?,
            "service" => read_source(&mut import, "Service", node, report)?,
            "prefix" | "to" => {
                let value = non_empty(text(node)?);
                match key {
                    "to" => import.to = value,
                    _ => import.prefix = value.filter(|_| !is_service),
                }
                if import.prefix.is_some() && import.to.is_some() {
                    let reason = "Stream import can not have a 'prefix' and a 'to' property";
                    return Err(error_at(node, reason));
                }
            }
            "share" => import.share = boolean(node)? && is_service,
            "allow_trace" if is_service => {
                return Err(error_at(node, "Detected allow_trace directive on a non-stream"));
            }
            "allow_trace" => check_allow_trace(node, report)?,
            _ => report.unknown_field(written, node),
        }
        Ok(())
    });
    kind.map(|(kind, node)| (ImportConfig { kind, ..import }, node.at.clone()))
}

/// Reads `{account: NAME, subject: SUBJECT}`.
fn read_source(import: &mut ImportConfig, kind: &str, node: &Node, report: &mut Report) -> ReadResult<()> {
    let keys = map_or(node, &format!("{kind} entry should be an account map, got %T"))?;
    report.each_key(keys, |report, key, written, node| {
        match key {
            "account" => text(node)?.clone_into(&mut import.account),
            "subject" => text(node)?.clone_into(&mut import.subject),
            _ => report.unknown_field(written, node),
        }
        Ok(())
    });
    if import.account.is_empty() || import.subject.is_empty() {
        return Err(error_at(node, "Expect an account name and a subject"));
    }
    Ok(())
}
