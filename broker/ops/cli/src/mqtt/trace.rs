//! `mainstem mqtt trace`: prints one client's packets, one per line.

use std::fmt::Write as _;
use std::io::Write as _;
use std::time::Duration;

use anyhow::Result;
use futures_util::StreamExt as _;
use serde_json::Value;

use super::{PREFIX, node_name};
use crate::desk::read_answer;
use crate::{Server, tame};

/// Interval for resending the trace request, so that nodes that joined later also receive it.
const AGAIN: Duration = Duration::from_secs(5);

impl Server {
    pub(super) async fn trace(&self, client_id: &str, question: &Value) -> Result<()> {
        let inbox = self.client.new_inbox();
        let mut seen = self.client.subscribe(inbox.clone()).await?;
        let mut again = tokio::time::interval(AGAIN);
        let mut nodes = 0;
        loop {
            let message = tokio::select! {
                _ = again.tick() => {
                    let (subject, body) = (format!("{PREFIX}CLIENT.TRACE"), question.to_string());
                    self.client.publish_with_reply(subject, inbox.clone(), body.into()).await?;
                    continue;
                }
                // The nodes stop tracing once the inbox has no subscriber.
                _ = tokio::signal::ctrl_c() => return Ok(()),
                message = seen.next() => message,
            };
            let Some(message) = message else { return Ok(()) };
            let said = read_answer(&message)?;
            if said["nodes"].is_u64() {
                nodes += 1;
                if nodes == said["nodes"].as_u64().unwrap_or(1) {
                    eprintln!("tracing {}; press Ctrl-C to stop", tame::text(client_id));
                }
                continue;
            }
            let mut out = std::io::stdout().lock();
            match self.as_json {
                true => writeln!(out, "{}", tame::json(&said.to_string()))?,
                false => writeln!(out, "{}", line(&said))?,
            }
            out.flush()?;
        }
    }
}

/// Formats a trace event, using the server log's direction arrows: `12:00:00.000123 n1 <<- PUBLISH id 7, QoS 1, a/b, bytes 12,
/// payload 5: hello`.
fn line(said: &Value) -> String {
    let time = said["time"].as_str().unwrap_or_default();
    let time = time
        .split_once('T')
        .map_or(time, |(_, time)| time.trim_end_matches('Z'));
    let arrow = match said["direction"].as_str() {
        Some("in") => "<<-",
        Some(_) => "->>",
        None => "---",
    };
    let mut line = format!("{} {} {arrow} ", tame::text(time), node_name(&said["node"]));
    // Writing to a string cannot fail.
    if let Some(left_out) = said["left_out"].as_u64() {
        let _ = write!(line, "({left_out} packets omitted: trace rate exceeded) ");
    }
    if !said["closed"].is_null() {
        let _ = write!(line, "closed: {}", tame::cell(&said["closed"]));
        return line;
    }
    line.push_str(&tame::cell(&said["packet"]));
    let mut parts = Vec::new();
    let mut add = |name: &str, value: &Value| {
        if !value.is_null() {
            parts.push(format!("{name}{}", tame::cell(value)));
        }
    };
    add("id ", &said["id"]);
    add("QoS ", &said["qos"]);
    add("", &said["topic"]);
    add("alias ", &said["topic_alias"]);
    let connect = &said["connect"];
    add("", &connect["client_id"]);
    add("MQTT ", &connect["protocol"]);
    add("clean start ", &connect["clean_start"]);
    add("keep-alive ", &connect["keep_alive_s"]);
    add("user ", &connect["user"]);
    add("will ", &connect["will_topic"]);
    add("session present ", &said["session_present"]);
    for flag in ["dup", "retain"] {
        if said[flag] == true {
            add(flag, &Value::from(""));
        }
    }
    for filter in said["filters"].as_array().into_iter().flatten() {
        add("", &filter["filter"]);
        add("QoS ", &filter["qos"]);
    }
    for code in said["codes"].as_array().into_iter().flatten() {
        add("", code);
    }
    add("", &said["reason"]);
    add("bytes ", &said["bytes"]);
    add("payload ", &said["payload_bytes"]);
    if !parts.is_empty() {
        let _ = write!(line, " {}", parts.join(", "));
    }
    if let Some(payload) = said["payload"].as_str() {
        let _ = write!(line, ": {}", tame::text(payload));
    }
    line
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_packet_is_a_line() {
        let publish = json!({
            "time": "2026-01-02T12:00:00.000123Z", "node": "n1", "direction": "in", "packet": "PUBLISH", "id": 7, "qos": 1,
            "topic": "a/\u{1b}", "retain": true, "bytes": 12, "payload_bytes": 2, "payload": "h\n",
        });
        assert_eq!(
            line(&publish),
            r"12:00:00.000123 n1 <<- PUBLISH id 7, QoS 1, a/\u{1b}, retain, bytes 12, payload 2: h\n"
        );
        let closed = json!({ "time": "T1Z", "node": "n1", "closed": "disconnected" });
        assert_eq!(line(&closed), "1 n1 --- closed: disconnected");
    }
}
