//! Who may use each administrative verb below `$JS.API`.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use anyhow::{Context as _, Result, bail};
use mainstem_tests::kafka;
use mainstem_tests::server::{Server, WAIT_TIMEOUT};
use serde_json::{Value, json};

const CONFIG: &str = r#"
auth:
  accounts: [{name: B}]
  users:
    - {name: open, password: open}
    - {name: reader, password: reader, permissions: {publish: {allow: ["$JS.API.>"]}}}
    - {name: writer, password: writer, permissions: {subscribe: {allow: ["_INBOX.>"]}}}
    - {name: limited, password: limited, permissions: {publish: {deny: [t, $QUEUE.q, "$JS.API.STREAM.>"]}, subscribe: {deny: [t, $QUEUE.q]}}}
    - {name: viewer, password: viewer, admin_role: viewer}
    - {name: operator, password: operator, admin_role: operator}
    - {name: admin, password: admin, admin_role: administrator}
    - {name: other, password: other, account: B, admin_role: administrator}
    - {name: sys, password: sys, account: $SYS}
    - {name: sysread, password: sysread, account: $SYS, permissions: {publish: {allow: ["$JS.API.>"]}}}
"#;

const USERS: [&str; 10] = [
    "open", "reader", "writer", "limited", "viewer", "operator", "admin", "other", "sys", "sysread",
];

/// Each row has a `y` for each of the [`USERS`] that may send the request, then the verb and the request. Requests name the
/// account `$G`, which the topic verbs ignore: they act in the user's own.
const TABLE: &str = r#"
y y y y - - y y y y  AMQP.VHOST.ADD          {}
y - - - - - y - y -  AMQP.VHOST.SET          {"default_queue_type":"classic"}
y - - - - - y - y -  AMQP.POLICY.SET         {"name":"p","pattern":"^x","definition":{"expires":9}}
y y y y - - y - y y  AMQP.POLICY.LIST        {}
y - - - - - y - y -  AMQP.POLICY.REMOVE      {"name":"p"}
y y y - - - y - y y  AMQP.QUEUE.DECLARE      {"name":"q"}
y y y y - - y - y y  AMQP.QUEUE.LIST         {}
y y - - - - y - y y  AMQP.QUEUE.PURGE        {"name":"q"}
y y y y - - y - y y  AMQP.EXCHANGE.DECLARE   {"name":"e"}
y y y y - - y - y y  AMQP.EXCHANGE.LIST      {}
y - - - - - y - y -  AMQP.BINDING.ADD        {"source":"e","destination":"q"}
y y y y - - y - y y  AMQP.BINDING.LIST       {}
y - - - - - y - y -  AMQP.BINDING.REMOVE     {"source":"e","destination":"q"}
y - - y - - y - y -  AMQP.EXCHANGE.DELETE    {"name":"e"}
y - - - - - y - y -  AMQP.QUEUE.DELETE       {"name":"q"}
y - y - - - y y y -  TOPIC.CREATE            {"topic":"t"}
y y y y - - y y y y  TOPIC.LIST              {}
y y - - - - y y y y  TOPIC.INFO              {"topic":"t"}
y y y - - - y y y y  TOPIC.UPDATE            {"topic":"t","config":[["retention.ms","999999999"]]}
y - y - - - y y y -  TOPIC.PRODUCE           {"topic":"t","value":"eA=="}
y - y - - - y y y -  TOPIC.PRODUCE_BATCH     {"topic":"t","values":["eA=="]}
y y - - - - y y y y  TOPIC.FETCH             {"topic":"t","cursors":[[0,0]]}
y y y - - - y y y y  TOPIC.PURGE             {"topic":"t"}
y y y - - - y y y y  TOPIC.DELETE            {"topic":"t"}
y y y - - - y - y y  KAFKA.GROUPS            {}
y y y y - - y - y y  MQTT.CLIENT.LIST        {}
y - - - - - y - y -  MQTT.CLIENT.KICK        {"client_id":"c"}
y y - - - - y - y y  MQTT.CLIENT.TRACE       {"client_id":"c"}
y y - - - - y - y y  MQTT.RETAINED.LIST      {"filter":"t"}
y - y - - - y - y -  MQTT.RETAINED.DELETE    {"filter":"t"}
- - - - y y y - y -  ADMIN.GROUP.LIST        {}
- - - - y y y - y -  ADMIN.GROUP.INFO        {"name":"g"}
- - - - - - y - y -  ADMIN.GROUP.DELETE      {"name":"g"}
- - - - - y y - y -  ADMIN.GROUP.RESET       {"group":"g","topic":"none","to":"latest"}
- - - - y y y - y -  ADMIN.CONNECTION.LIST   {}
- - - - y y y - y -  ADMIN.CONNECTION.INFO   {"id":"0-0"}
- - - - - y y - y -  ADMIN.CONNECTION.DELETE {"id":"0-0"}
- - - - y y y - y -  ADMIN.SCHEMA.LIST       {}
- - - - - - y - y -  ADMIN.SCHEMA.REGISTER   {"subject":"s","schema":"\"int\""}
- - - - y y y - y -  ADMIN.SCHEMA.INFO       {"subject":"s"}
- - - - y y y - y -  ADMIN.SCHEMA.CHECK      {"subject":"s","schema":"\"int\""}
- - - - - - y - y -  ADMIN.SCHEMA.CONFIGURE  {"subject":"s"}
- - - - - - y - y -  ADMIN.SCHEMA.DELETE     {"subject":"s"}
- - - - y y y - y -  ADMIN.FLOW.INFO         {"kind":"subject","name":"a"}
- - - - y y y - y -  ADMIN.FLOW.LIST         {}
- - - - - - - - y -  ADMIN.SCRUB.INFO        {}
- - - - - - - - y -  ADMIN.SCRUB.START       {}
- - - - - - - - y -  ADMIN.LOSS.ACCEPT       {"account":"$G","stream":"none"}
"#;

/// The verbs that create what other verbs act on, each with its request.
const RESOURCES: [(&str, &str); 3] = [
    ("AMQP.QUEUE.DECLARE", r#"{"name":"q"}"#),
    ("AMQP.EXCHANGE.DECLARE", r#"{"name":"e"}"#),
    ("TOPIC.CREATE", r#"{"topic":"t"}"#),
];

/// Sends a request, and returns whether it got past all permission checks. It may have failed for another reason.
fn is_allowed(server: &Server, user: &str, verb: &str, request: &str) -> Result<bool> {
    let mut request: Value = serde_json::from_str(request)?;
    if verb.starts_with("ADMIN.") {
        request = json!({ "params": request });
    }
    request["account"] = json!("$G");
    let body = request.to_string();
    let login = json!({"verbose": false, "user": user, "pass": user});
    let inbox = format!("_INBOX.admin.{user}");
    let mut connection = TcpStream::connect(server.nats_address()?)?;
    connection.set_read_timeout(Some(WAIT_TIMEOUT))?;
    let length = body.len();
    let commands =
        format!("CONNECT {login}\r\nSUB {inbox} 1\r\nPUB $JS.API.{verb} {inbox} {length}\r\n{body}\r\n");
    connection.write_all(commands.as_bytes())?;
    for line in BufReader::new(connection).lines() {
        let line = line?;
        if line.starts_with("-ERR 'Permissions Violation") {
            return Ok(false);
        }
        if line.starts_with('{') {
            return Ok(!line.contains("permission denied"));
        }
    }
    bail!("the connection was closed")
}

#[test]
fn each_verb_is_open_to_exactly_the_users_in_the_table() -> Result<()> {
    let server = kafka::start(CONFIG)?;
    for row in TABLE.trim().lines() {
        let fields = Vec::from_iter(row.split_whitespace());
        let [expected @ .., verb, request] = &fields[..] else {
            bail!("malformed row: {row}");
        };
        let mut found = Vec::new();
        for user in USERS {
            // The user before may have deleted the resource.
            for (creation, resource) in RESOURCES {
                if creation != *verb && creation.split('.').next() == verb.split('.').next() {
                    is_allowed(&server, "open", creation, resource)?;
                }
            }
            let is_allowed =
                is_allowed(&server, user, verb, request).with_context(|| format!("{user}: {verb}"))?;
            found.push(if is_allowed { "y" } else { "-" });
        }
        assert_eq!(found, expected, "{verb} for {USERS:?}");
    }
    Ok(())
}
