//! `mainstem mqtt trace`: prints one client's packets, one per line.

use std::fmt::Write as _;
use std::io::Write as _;
use std::time::Duration;

use anyhow::Result;
use futures_util::StreamExt as _;
use serde_json::Value;

use super::{PREFIX, node_name};
use crate::admin_request::parse_response;
use crate::{Server, escape};

/// Interval for resending the trace request, so that nodes that joined later also receive it.
const RESEND_INTERVAL: Duration = Duration::from_secs(5);

impl Server {
    pub(super) async fn trace(&self, client_id: &str, request: &Value) -> Result<()> {
        let inbox = self.client.new_inbox();
        let mut events = self.client.subscribe(inbox.clone()).await?;
        let mut resend = tokio::time::interval(RESEND_INTERVAL);
        let mut nodes = 0;
        loop {
            let message = tokio::select! {
                _ = resend.tick() => {
                    let subject = format!("{PREFIX}CLIENT.TRACE");
                    let body = request.to_string();
                    self.client.publish_with_reply(subject, inbox.clone(), body.into()).await?;
                    continue;
                }
                // The nodes stop tracing once the inbox has no subscriber.
                _ = tokio::signal::ctrl_c() => return Ok(()),
                message = events.next() => message,
            };
            let Some(message) = message else { return Ok(()) };
            let event = parse_response(&message)?;
            if event["nodes"].is_u64() {
                nodes += 1;
                if nodes == event["nodes"].as_u64().unwrap_or(1) {
                    eprintln!("tracing {}; press Ctrl-C to stop", escape::text(client_id));
                }
                continue;
            }
            let mut out = std::io::stdout().lock();
            if self.as_json {
                writeln!(out, "{}", escape::json(&event.to_string()))?;
            } else {
                writeln!(out, "{}", format_event(&event))?;
            }
            out.flush()?;
        }
    }
}

/// Formats a trace event, using the server log's direction arrows: `12:00:00.000123 n1 <<- PUBLISH id 7, QoS 1, a/b, bytes 12,
/// payload 5: hello`.
fn format_event(event: &Value) -> String {
    let time = event["time"].as_str().unwrap_or_default();
    let time = time
        .split_once('T')
        .map_or(time, |(_, time)| time.trim_end_matches('Z'));
    let arrow = match event["direction"].as_str() {
        Some("in") => "<<-",
        Some(_) => "->>",
        None => "---",
    };
    let mut line = format!("{} {} {arrow} ", escape::text(time), node_name(&event["node"]));
    // Writing to a string cannot fail.
    if let Some(left_out) = event["left_out"].as_u64() {
        let _ = write!(line, "({left_out} packets omitted: trace rate exceeded) ");
    }
    if !event["closed"].is_null() {
        let _ = write!(line, "closed: {}", escape::cell(&event["closed"]));
        return line;
    }
    line.push_str(&escape::cell(&event["packet"]));
    let mut parts = Vec::new();
    let mut add = |name: &str, value: &Value| {
        if !value.is_null() {
            parts.push(format!("{name}{}", escape::cell(value)));
        }
    };
    add("id ", &event["id"]);
    add("QoS ", &event["qos"]);
    add("", &event["topic"]);
    add("alias ", &event["topic_alias"]);
    let connect = &event["connect"];
    add("", &connect["client_id"]);
    add("MQTT ", &connect["protocol"]);
    add("clean start ", &connect["clean_start"]);
    add("keep-alive ", &connect["keep_alive_s"]);
    add("user ", &connect["user"]);
    add("will ", &connect["will_topic"]);
    add("session present ", &event["session_present"]);
    for flag in ["dup", "retain"] {
        if event[flag] == true {
            add(flag, &Value::from(""));
        }
    }
    for filter in event["filters"].as_array().into_iter().flatten() {
        add("", &filter["filter"]);
        add("QoS ", &filter["qos"]);
    }
    for code in event["codes"].as_array().into_iter().flatten() {
        add("", code);
    }
    add("", &event["reason"]);
    add("bytes ", &event["bytes"]);
    add("payload ", &event["payload_bytes"]);
    if !parts.is_empty() {
        let _ = write!(line, " {}", parts.join(", "));
    }
    if let Some(payload) = event["payload"].as_str() {
        let _ = write!(line, ": {}", escape::text(payload));
    }
    line
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn events_are_formatted_as_single_lines() {
        let publish = json!({
            "time": "2026-01-02T12:00:00.000123Z", "node": "n1", "direction": "in", "packet": "PUBLISH", "id": 7, "qos": 1,
            "topic": "a/\u{1b}", "retain": true, "bytes": 12, "payload_bytes": 2, "payload": "h\n",
        });
        assert_eq!(
            format_event(&publish),
            r"12:00:00.000123 n1 <<- PUBLISH id 7, QoS 1, a/\u{1b}, retain, bytes 12, payload 2: h\n"
        );
        let closed = json!({ "time": "T1Z", "node": "n1", "closed": "disconnected" });
        assert_eq!(format_event(&closed), "1 n1 --- closed: disconnected");
    }
}
