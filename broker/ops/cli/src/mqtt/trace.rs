//! `mainstem mqtt trace`: prints one client's packets, one per line.

use std::fmt::Write as _;
use std::io::Write as _;
use std::time::Duration;

use anyhow::Result;
use futures_util::StreamExt as _;
use mainstem_admin_api::verbs::Verb as _;
use mainstem_admin_api::verbs::mqtt::Trace;
use serde::Deserialize;

use super::node_name;
use crate::admin_request::parse_response;
use crate::response::WithJson;
use crate::{Server, errln, escape, print};

/// Interval for resending the trace request, so that nodes that joined later also receive it.
const RESEND_INTERVAL: Duration = Duration::from_secs(5);

/// A packet, a closed connection, or a node's confirmation of the trace.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Event {
    /// Set only in a confirmation: how many nodes send one.
    nodes: Option<u64>,
    time: String,
    node: Option<String>,
    direction: Option<String>,
    left_out: Option<u64>,
    closed: Option<String>,
    packet: Option<String>,
    id: Option<u16>,
    qos: Option<u8>,
    topic: Option<String>,
    topic_alias: Option<u16>,
    connect: Connect,
    session_present: Option<bool>,
    dup: bool,
    retain: bool,
    filters: Vec<Filter>,
    codes: Vec<String>,
    reason: Option<String>,
    bytes: Option<u64>,
    payload_bytes: Option<u64>,
    payload: Option<String>,
}

#[derive(Default, Deserialize)]
struct Connect {
    client_id: Option<String>,
    protocol: Option<String>,
    clean_start: Option<bool>,
    keep_alive_s: Option<u16>,
    user: Option<String>,
    will_topic: Option<String>,
}

#[derive(Deserialize)]
struct Filter {
    filter: String,
    qos: Option<u8>,
}

impl Server {
    pub(super) async fn trace(&self, client_id: &str, request: &Trace) -> Result<()> {
        let inbox = self.client.new_inbox();
        let mut events = self.client.subscribe(inbox.clone()).await?;
        let mut resend = tokio::time::interval(RESEND_INTERVAL);
        let mut nodes = 0;
        loop {
            let message = tokio::select! {
                _ = resend.tick() => {
                    let subject = format!("{}{}", Trace::PREFIX, Trace::NAME);
                    let body = serde_json::to_vec(request)?;
                    self.client.publish_with_reply(subject, inbox.clone(), body.into()).await?;
                    continue;
                }
                // The nodes stop tracing once the inbox has no subscriber.
                _ = tokio::signal::ctrl_c() => return Ok(()),
                message = events.next() => message,
            };
            let Some(message) = message else { return Ok(()) };
            let event: WithJson<Event> = parse_response(&message)?;
            if let Some(expected) = event.nodes {
                nodes += 1;
                if nodes == expected {
                    errln!("tracing {}; press Ctrl-C to stop", escape::text(client_id));
                }
                continue;
            }
            let mut out = std::io::stdout().lock();
            if self.as_json {
                writeln!(out, "{}", escape::json(&event.json.to_string()))?;
            } else {
                writeln!(out, "{}", format_event(&event))?;
            }
            out.flush()?;
        }
    }
}

/// Formats a trace event, using the server log's direction arrows: `12:00:00.000123 n1 <<- PUBLISH id 7, QoS 1, a/b, bytes 12,
/// payload 5: hello`.
fn format_event(event: &Event) -> String {
    let time = event.time.as_str();
    let time = time
        .split_once('T')
        .map_or(time, |(_, time)| time.trim_end_matches('Z'));
    let arrow = match event.direction.as_deref() {
        Some("in") => "<<-",
        Some(_) => "->>",
        None => "---",
    };
    let mut line = format!(
        "{} {} {arrow} ",
        escape::text(time),
        node_name(event.node.as_deref())
    );
    // Writing to a string cannot fail.
    if let Some(left_out) = event.left_out {
        let _ = write!(line, "({left_out} packets omitted: trace rate exceeded) ");
    }
    if let Some(reason) = &event.closed {
        let _ = write!(line, "closed: {}", escape::text(reason));
        return line;
    }
    line.push_str(&print::or_dash(event.packet.as_ref()));
    let connect = &event.connect;
    let mut parts = vec![
        part("id ", event.id),
        part("QoS ", event.qos),
        part("", event.topic.as_ref()),
        part("alias ", event.topic_alias),
        part("", connect.client_id.as_ref()),
        part("MQTT ", connect.protocol.as_ref()),
        part("clean start ", connect.clean_start),
        part("keep-alive ", connect.keep_alive_s),
        part("user ", connect.user.as_ref()),
        part("will ", connect.will_topic.as_ref()),
        part("session present ", event.session_present),
        part("", event.dup.then_some("dup")),
        part("", event.retain.then_some("retain")),
    ];
    for filter in &event.filters {
        parts.extend([part("", Some(&filter.filter)), part("QoS ", filter.qos)]);
    }
    parts.extend(event.codes.iter().map(|code| part("", Some(code))));
    parts.extend([
        part("", event.reason.as_ref()),
        part("bytes ", event.bytes),
        part("payload ", event.payload_bytes),
    ]);
    let parts = Vec::from_iter(parts.into_iter().flatten());
    if !parts.is_empty() {
        let _ = write!(line, " {}", parts.join(", "));
    }
    if let Some(payload) = &event.payload {
        let _ = write!(line, ": {}", escape::text(payload));
    }
    line
}

fn part(label: &str, value: Option<impl ToString>) -> Option<String> {
    value.map(|value| format!("{label}{}", escape::text(&value.to_string())))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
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
            format_event(&Event::deserialize(publish).unwrap()),
            r"12:00:00.000123 n1 <<- PUBLISH id 7, QoS 1, a/\u{1b}, retain, bytes 12, payload 2: h\n"
        );
        let closed = json!({ "time": "T1Z", "node": "n1", "closed": "disconnected" });
        assert_eq!(
            format_event(&Event::deserialize(closed).unwrap()),
            "1 n1 --- closed: disconnected"
        );
    }
}
