//! Tests the `$SYS` events and request services.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::SocketAddr;
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use mainstem_tests::clients::natscli;
use mainstem_tests::process::{Process, Timed as _};
use mainstem_tests::protocols::{Endpoint, Message, Nats, Protocol, block_on, retry};
use mainstem_tests::server::{Signal, WAIT_TIMEOUT};
use mainstem_tests::watch;
use mainstem_tests::wire::Wire;
use serde_json::{Value, json};
use tokio::net::TcpStream;

use super::issuing::{Key, Operator, User, now};
use crate::cross::brokers::{ADMIN, Brokers, administrator};

const WRONG_PASSWORD: &str = "not-the-password";

/// Returns a configuration in which the system account has the exports that `nsc` creates, and account `APP` imports them.
fn config() -> Value {
    let user = |name, account| json!({"name": name, "password": name, "account": account});
    let limited = |name, account| {
        let permissions = json!({"publish": {"deny": ["secret"]}});
        json!({"name": name, "password": name, "account": account, "permissions": permissions})
    };
    json!({"auth": {
        "system_account": "SYS",
        "users": [
            administrator(), user("sys", "SYS"), limited("watcher", "SYS"),
            user("app", "APP"), limited("limited", "APP"), user("other", "APP.x"),
        ],
        "accounts": [
            {"name": "SYS", "exports": [
                {"service": "$SYS.REQ.ACCOUNT.*.*", "response_type": "stream", "account_token_position": 4},
                {"stream": "$SYS.ACCOUNT.*.>", "account_token_position": 3},
            ]},
            {"name": "APP", "imports": [
                {"service": "$SYS.REQ.ACCOUNT.APP.*", "account": "SYS"},
                {"stream": "$SYS.ACCOUNT.APP.>", "account": "SYS"},
            ]},
            {"name": "APP.x"},
        ],
    }})
}

struct Client {
    wire: Wire<TcpStream>,
    info: Value,
    last_sid: u64,
}

impl Client {
    /// Logs in to a node over NATS, with the user's name as the connection name.
    fn login(brokers: &Brokers, node: usize, user: &str) -> Result<Self> {
        let fields = format!(r#""user":"{user}","pass":"{user}","name":"{user}""#);
        Self::connect(brokers.endpoint(node, user).address(Protocol::Nats), &fields)
    }

    fn connect(address: SocketAddr, fields: &str) -> Result<Self> {
        let mut wire = block_on(WAIT_TIMEOUT, Wire::open(address))?;
        let info = block_on(WAIT_TIMEOUT, wire.connect(fields))?;
        Ok(Self {
            wire,
            info,
            last_sid: 0,
        })
    }

    fn listening(brokers: &Brokers, node: usize, user: &str, filters: &[&str]) -> Result<Self> {
        Self::login(brokers, node, user)?.subscribed(filters)
    }

    fn subscribed(self, filters: &[&str]) -> Result<Self> {
        let mut client = self;
        for filter in filters {
            block_on(
                WAIT_TIMEOUT,
                client.wire.send(format!("SUB {filter} {filter}\r\n")),
            )?;
        }
        block_on(WAIT_TIMEOUT, client.wire.round_trip())?;
        Ok(client)
    }

    fn server_id(&self) -> &str {
        self.info["server_id"].as_str().unwrap_or_default()
    }

    /// Returns the next message's subject and JSON body. The body of a status message is `null`.
    fn next(&mut self) -> Result<(String, Value)> {
        let message = block_on(WAIT_TIMEOUT, self.wire.message())?;
        let text = String::from_utf8(message.payload)?;
        ensure!(!text.contains(WRONG_PASSWORD), "{text}");
        Ok((message.subject, serde_json::from_str(&text).unwrap_or_default()))
    }

    fn expect(&mut self, subject: &str) -> Result<Value> {
        let (got, body) = self.next()?;
        ensure!(got == subject, "expected {subject}, got {got}: {body}");
        Ok(body)
    }

    fn send(&mut self, service: &str, reply: &str, body: &str) -> Result<()> {
        let frame = format!("PUB $SYS.REQ.{service} {reply} {}\r\n{body}\r\n", body.len());
        block_on(WAIT_TIMEOUT, self.wire.send(frame))
    }

    fn ask_many(&mut self, service: &str, body: &str, count: usize) -> Result<Vec<Value>> {
        self.last_sid += 1;
        let sid = self.last_sid;
        let inbox = format!(
            "_INBOX.private.{}.{}.{sid}",
            self.server_id(),
            self.info["client_id"]
        );
        block_on(
            WAIT_TIMEOUT,
            self.wire
                .send(format!("SUB {inbox} {sid}\r\nUNSUB {sid} {count}\r\n")),
        )?;
        self.send(service, &inbox, body)?;
        let mut answers = Vec::new();
        for _ in 0..count {
            answers.push(self.expect(&inbox).context(service.to_owned())?);
        }
        Ok(answers)
    }

    fn ask(&mut self, service: &str, body: &str) -> Result<Value> {
        Ok(self.ask_many(service, body, 1)?.remove(0))
    }
}

/// Collects `field` from each item of the arrays at the JSON pointer `pointer`, and sorts the values.
fn column(answers: &[Value], pointer: &str, field: &str) -> Vec<String> {
    let lists = answers
        .iter()
        .filter_map(|answer| answer.pointer(pointer)?.as_array());
    let texts = lists.flatten().filter_map(|item| item[field].as_str());
    let mut texts: Vec<_> = texts.map(str::to_owned).collect();
    texts.sort();
    texts
}

#[test]
fn clients_of_every_protocol_are_reported_and_can_be_kicked() -> Result<()> {
    let brokers = Brokers::start(1, &config())?;
    let mut sys = Client::login(&brokers, 0, "sys")?;
    let failures = format!("$SYS.SERVER.{}.CLIENT.AUTH.ERR", sys.server_id());
    let [connects, disconnects] = ["$SYS.ACCOUNT.APP.CONNECT", "$SYS.ACCOUNT.APP.DISCONNECT"];
    let mut events = Client::listening(&brokers, 0, "sys", &[connects, disconnects, &failures])?;
    let kick = format!("SERVER.{}.KICK", sys.server_id());
    let app = brokers.endpoint(0, "app");
    let intruder = Endpoint {
        password: WRONG_PASSWORD.to_owned(),
        ..app.clone()
    };

    // The HTTP gateway's in-process client emits no system event, so the next event is the failed login.
    let through_gateway = Endpoint {
        gateway: Some(brokers.gateway_address(0)),
        ..app.clone()
    };
    through_gateway
        .connect(Protocol::Stomp)?
        .publish("a", &Message::new("x"))?;
    let console = brokers.http("console", &intruder)?;
    let login = json!({"user": "app", "password": WRONG_PASSWORD});
    for response in [
        brokers.http("http", &intruder)?.send("POST", "/v1/nats/a", b"")?,
        console.get("/api/v1/overview")?,
        console
            .with_header("X-Mainstem-Console", "1")
            .json("POST", "/api/v1/login", &login)?,
    ] {
        assert_eq!(response.status, 401, "{}", response.text());
        let client = &events.expect(&failures)?["client"];
        assert_eq!([&client["client_type"], &client["user"]], ["http", "app"]);
    }

    let console = console.connect()?.peer_addr()?;
    let [mqtt, amqp, kafka] =
        [Protocol::Mqtt, Protocol::Amqp, Protocol::Kafka].map(|protocol| app.address(protocol));
    for (name, address, malformed) in [
        (
            "http",
            console,
            &b"GET /api/v1/overview HTTP/1.1\r\nHost: localhost\r\nAuthorization: x\r\n\r\n"[..],
        ),
        (
            "http",
            console,
            b"GET /api/v1/sso/callback?state=x HTTP/1.1\r\nHost: localhost\r\n\r\n",
        ),
        (
            "mqtt",
            mqtt,
            b"\x10\x22\0\x04MQTT\x05\x02\0\0\x14\x15\0\x0dSCRAM-SHA-256\x16\0\x01x\0\x01c",
        ),
        (
            "amqp",
            amqp,
            b"AMQP\0\0\x09\x01\x01\0\0\0\0\0\x14\0\x0a\0\x0b\0\0\0\0\x05PLAIN\0\0\0\x01x\0\xce",
        ),
        (
            "kafka",
            kafka,
            b"\0\0\0\x11\0\x11\0\0\0\0\0\x01\0\0\0\x05PLAIN\0\0\0\x01x",
        ),
        (
            "kafka",
            kafka,
            b"\0\0\0\x19\0\x11\0\0\0\0\0\x01\0\0\0\x0dSCRAM-SHA-256\0\0\0\x01x",
        ),
    ] {
        let mut socket = std::net::TcpStream::connect(address)?;
        socket.write_all(malformed)?;
        let failure = events
            .expect(&failures)
            .with_context(|| malformed.escape_ascii().to_string())?;
        assert_eq!(failure["client"]["client_type"], name);
    }

    for protocol in Protocol::ALL {
        let name = protocol.name();
        assert!(intruder.connect(protocol).is_err());
        let failure = events.expect(&failures)?;
        let client = &failure["client"];
        assert_eq!([&client["client_type"], &client["user"]], [name, "app"]);
        assert_eq!(failure["reason"], "Authentication Failure");

        let mut connection = app.connect(protocol)?;
        let client = events.expect(connects)?["client"].take();
        let described = ["client_type", "acc", "user", "host"].map(|field| &client[field]);
        assert_eq!(described, [name, "APP", "app", "127.0.0.1"]);
        if protocol != Protocol::Kafka {
            connection.publish("a", &Message::new("12345"))?;
        }
        let target = json!({"cid": client["id"]}).to_string();
        let listed = sys.ask("ACCOUNT.APP.CONNZ", &target)?;
        assert_eq!(column(&[listed], "/data/connections", "type"), [name]);
        assert_eq!(sys.ask(&kick, &target)?["error"], Value::Null);
        let end = events.expect(disconnects)?;
        assert_eq!(
            (&end["client"]["id"], &end["reason"]),
            (&client["id"], &json!("Kicked"))
        );
        assert_eq!(
            end["sent"]["msgs"],
            u64::from(protocol != Protocol::Kafka),
            "{end}"
        );

        drop(app.connect(protocol)?);
        events.expect(connects)?;
        // The disconnect reason varies, because a client that closes with unread data resets its TCP connection.
        let end = events.expect(disconnects)?;
        assert!(
            ["Client Closed", "Read Error", "Write Error"]
                .iter()
                .any(|reason| end["reason"] == *reason)
        );
    }
    let unknown = sys.ask(&kick, r#"{"cid":99999}"#)?;
    assert_eq!(unknown["error"]["description"], "no such client or leafnode id");
    assert_eq!(sys.ask(&kick, "")?["error"]["code"], 400);
    Ok(())
}

#[test]
fn an_account_sees_only_itself_and_cannot_crowd_out_others() -> Result<()> {
    let brokers = Brokers::start(1, &config())?;
    let mut sys = Client::login(&brokers, 0, "sys")?;
    let mut other = Client::login(&brokers, 0, "other")?;
    let mut limited = Client::login(&brokers, 0, "limited")?;

    let permissions = json!({"publish": {"deny": ["secret"]}, "subscribe": {}});
    let expected =
        json!({"user": "limited", "account": "APP", "account_name": "APP", "permissions": permissions});
    assert_eq!(limited.ask("USER.INFO", "")?["data"], expected);
    let options = r#"{"acc":"SYS","account":"SYS","accounts":["SYS"],"subscriptions":true,"limit":99999}"#;
    for service in ["ACCOUNT.PING.CONNZ", "SERVER.PING.CONNZ", "ACCOUNT.APP.CONNZ"] {
        let answer = limited.ask(service, options)?;
        assert_eq!(answer["data"]["limit"], 1024);
        assert_eq!(
            answer["data"]["connections"][0]["subscriptions_list"],
            json!(["_INBOX.>"])
        );
        assert_eq!(column(&[answer], "/data/connections", "name"), ["limited"]);
    }
    let stats = other.ask("ACCOUNT.PING.STATZ", options)?;
    assert_eq!(column(&[stats], "/data/account_statz", "acc"), ["APP.x"]);
    let subscriptions = limited.ask("ACCOUNT.APP.SUBSZ", options)?;
    assert_eq!(
        column(&[subscriptions], "/data/subscriptions_list", "subject"),
        ["_INBOX.>"]
    );
    for (service, pointer, expected) in [
        ("JSZ", "/data/name", json!("APP")),
        ("INFO", "/data/account_name", json!("APP")),
        ("CONNS", "/conns", json!(1)),
        ("LEAFZ", "/data/leafs", json!([])),
    ] {
        let answer = limited.ask(&format!("ACCOUNT.APP.{service}"), options)?;
        assert_eq!(answer.pointer(pointer), Some(&expected), "{answer}");
    }
    let reload = format!("SERVER.{}.RELOAD", sys.server_id());
    for service in ["ACCOUNT.SYS.CONNZ", "SERVER.PING.VARZ", &reload] {
        assert_eq!(limited.ask(service, "")?, Value::Null, "{service}");
    }
    for body in ["{", &" ".repeat(20_000)] {
        assert_eq!(limited.ask("ACCOUNT.PING.CONNZ", body)?["error"]["code"], 400);
    }

    let flood = "PUB $SYS.REQ.ACCOUNT.PING.CONNZ unheard 0\r\n\r\n".repeat(5000);
    block_on(WAIT_TIMEOUT, other.wire.send(flood))?;
    block_on(WAIT_TIMEOUT, other.wire.round_trip())?;
    brokers.server(0).await_log("dropped a $SYS request")?;
    assert_eq!(limited.ask("USER.INFO", "")?["data"]["user"], "limited");
    let stats = sys.ask("ACCOUNT.APP%2Ex.STATZ", "")?;
    assert_eq!(column(&[stats], "/data/account_statz", "acc"), ["APP.x"]);

    let file = brokers.server(0).dir().join("mainstem.yaml");
    std::fs::write(&file, "unknown_key: 1")?;
    let failed = sys.ask(&reload, "")?;
    assert!(
        failed["error"]["description"].to_string().contains("unknown key"),
        "{failed}"
    );
    let mut config = config();
    let new_user = json!({"name": "new", "password": "new", "account": "NEW"});
    for (list, item) in [("users", new_user), ("accounts", json!({"name": "NEW"}))] {
        config["auth"][list].as_array_mut().context(list)?.push(item);
    }
    std::fs::write(&file, config.to_string())?;
    assert_eq!(sys.ask(&reload, "")?["error"], Value::Null);
    let mut new = Client::login(&brokers, 0, "new")?;
    assert_eq!(new.ask("USER.INFO", "")?["data"]["account"], "NEW");
    let varz = watch::get_json(brokers.server(0), "/varz")?;
    assert_ne!(varz["config_load_time"], varz["start"]);
    Ok(())
}

#[test]
fn jwt_users_are_described_without_their_jwt() -> Result<()> {
    let operator = Operator::new();
    let account = Key::account();
    let preload = [
        operator.account(&operator.system, json!({}), json!({})),
        operator.account(&account, json!({}), json!({"name": "shop"})),
    ];
    let config = json!({"auth": {"operator": {"jwts": [operator.jwt()], "preload": preload}}});
    let server = watch::start_with_yaml(&format!("auth: {}\n", config["auth"]))?;
    let login = |user: &User| Client::connect(server.nats_address()?, &format!(r#""jwt":"{}""#, user.jwt));
    let connects = format!("$SYS.ACCOUNT.{}.CONNECT", account.id);
    let filters = [&connects, "$SYS.SERVER.*.CLIENT.AUTH.ERR"];
    let mut events = login(&User::bearer(&operator.system))?.subscribed(&filters)?;

    let rules = json!({"bearer_token": true, "tags": ["east"], "pub": {"deny": ["secret"]}});
    let user = User::new(&account, rules, json!({"name": "till", "exp": now() + 3600}));
    let info = login(&user)?.ask("USER.INFO", "")?["data"].take();
    let names = ["user", "user_name", "account", "account_name"].map(|field| &info[field]);
    assert_eq!(names, [&*user.key.id, "till", &account.id, "shop"]);
    assert_eq!(info["permissions"]["publish"]["deny"], json!(["secret"]));
    assert!(info["expires"].as_u64() > Some(0), "{info}");
    let connect = events.expect(&connects)?;
    let described = ["user", "issuer_key", "name_tag"].map(|field| &connect["client"][field]);
    assert_eq!(described, [&*user.key.id, &account.id, "shop"]);
    assert_eq!(connect["client"]["tags"], json!(["east"]));

    let stranger = User::bearer(&Key::account());
    assert!(login(&stranger).is_err());
    assert!(Client::connect(server.nats_address()?, &format!(r#""user":"{}""#, user.jwt)).is_err());
    for event in [connect, events.next()?.1, events.next()?.1] {
        assert!(!event.to_string().contains("eyJ"), "{event}");
    }
    Ok(())
}

fn cli(brokers: &Brokers, user: &str, line: &str) -> Result<std::process::Command> {
    let mut command = natscli(&brokers.endpoint(0, user).address(Protocol::Nats).to_string())?;
    command
        .args(["--user", user, "--password", user])
        .args(line.split(' '));
    Ok(command)
}

fn expect_output(brokers: &Brokers, user: &str, line: &str, wanted: &[&str]) -> Result<()> {
    let output = cli(brokers, user, line)?.timed_output()?;
    let text = String::from_utf8_lossy(&output.stdout);
    let is_right = output.status.success() && wanted.iter().all(|wanted| text.contains(wanted));
    ensure!(is_right, "nats {line}: expected {wanted:?} in {output:?}");
    Ok(())
}

#[test]
fn every_node_answers_and_reports() -> Result<()> {
    let brokers = Brokers::start(3, &config())?;
    let mut imported = Client::listening(&brokers, 0, "app", &["$SYS.ACCOUNT.APP.*"])?;
    let mut counts = Client::listening(&brokers, 0, "sys", &["$SYS.ACCOUNT.APP%2Ex.SERVER.CONNS"])?;
    let lifecycle = ["$SYS.SERVER.*.LAMEDUCK", "$SYS.SERVER.*.SHUTDOWN"];
    let mut lifecycle = Client::listening(&brokers, 0, "sys", &lifecycle)?;
    let mut sys = Client::login(&brokers, 0, "sys")?;
    let far_id = Client::login(&brokers, 2, ADMIN)?.server_id().to_owned();
    let statsz = format!("$SYS.SERVER.{far_id}.STATSZ");
    let mut heartbeats = Client::listening(&brokers, 0, "sys", &[&statsz])?;
    brokers.propagate_interest()?;

    let _other = Client::login(&brokers, 2, "other")?;
    assert_eq!(counts.next()?.1["conns"], 1);
    let mut far = Client::login(&brokers, 2, "limited")?;
    let connect = loop {
        // Skip the importing client's own connect event, which may arrive first.
        let connect = imported.expect("$SYS.ACCOUNT.APP.CONNECT")?;
        if connect["client"]["user"] != "app" {
            break connect;
        }
    };
    assert_eq!(
        [&connect["server"]["name"], &connect["client"]["user"]],
        ["n2", "limited"]
    );

    let mut app = Nats::connect(&brokers.endpoint(0, "app"))?;
    app.create_stream(
        "EVENTS",
        json!({"subjects": ["$SYS.ACCOUNT.APP.DISCONNECT"], "no_ack": true}),
    )?;
    retry(WAIT_TIMEOUT, || {
        drop(brokers.endpoint(2, "app").connect(Protocol::Stomp)?);
        let info = app.call("STREAM.INFO.EVENTS", &json!({}))?;
        ensure!(info["state"]["messages"].as_u64() > Some(0), "{info}");
        Ok(())
    })?;

    // No node answers to a reply subject that the user may not publish to.
    let mut limited = Client::listening(&brokers, 1, "limited", &["secret"])?;
    let mut watcher = Client::listening(&brokers, 1, "watcher", &["secret"])?;
    for service in ["ACCOUNT.PING.CONNZ", "SERVER.PING.CONNZ"] {
        for client in [&mut limited, &mut watcher] {
            client.send(service, "secret", "")?;
            client.ask_many(service, "", 3)?;
        }
    }
    for service in ["ACCOUNT.PING.CONNZ", "ACCOUNT.APP.CONNZ"] {
        let answers = limited.ask_many(service, r#"{"acc":"SYS"}"#, 3)?;
        assert_eq!(
            column(&answers, "/data/connections", "name"),
            ["app", "limited", "limited"]
        );
    }
    assert_eq!(sys.ask("SERVER.NOBODY.KICK", r#"{"cid":1}"#)?, Value::Null);
    let cid = far.info["client_id"].clone();
    let target = json!({"cid": cid}).to_string();
    assert_eq!(
        sys.ask(&format!("SERVER.{far_id}.LDM"), &target)?["error"],
        Value::Null
    );
    while block_on(WAIT_TIMEOUT, far.wire.info())?["ldm"] != true {}

    let nodes = ["n0", "n1", "n2"];
    let mut events = cli(&brokers, "sys", "events --short")?;
    let mut events = Process::spawn(events.stdout(Stdio::piped()), Signal::KILL)?;
    let mut lines = BufReader::new(events.stdout.take().context("stdout")?).lines();
    lines.next().context("nats events has ended")??;
    expect_output(
        &brokers,
        "limited",
        "account info",
        &["limited", "APP", "Deny: secret"],
    )?;
    expect_output(&brokers, "app", "account report connections", &nodes)?;
    expect_output(
        &brokers,
        "app",
        "account report statistics",
        &["Server Statistics"],
    )?;
    expect_output(&brokers, "sys", "server list 3", &nodes)?;
    expect_output(
        &brokers,
        "sys",
        "server report accounts",
        &["APP", "APP.x", "SYS"],
    )?;
    expect_output(
        &brokers,
        "sys",
        &format!("server config reload -f {far_id}"),
        &["n2"],
    )?;
    brokers.server(2).await_log("Reloaded server configuration")?;
    expect_output(
        &brokers,
        "sys",
        &format!("server request kick {cid} {far_id}"),
        &["n2"],
    )?;
    block_on(WAIT_TIMEOUT, far.wire.await_close())?;
    assert!(lines.map_while(Result::ok).any(|line| line.contains("Kicked")));
    let audit = brokers.http("console", &brokers.endpoint(0, "sys"))?;
    retry(WAIT_TIMEOUT, || {
        let entries = audit.get("/api/v1/audit")?.ok()?;
        let [actions, users] =
            ["action", "user"].map(|field| column(std::slice::from_ref(&entries), "/items", field));
        let expected = ["config.reload", "connection.close", "connection.lame_duck"];
        ensure!(actions == expected && users == ["sys"; 3], "{entries}");
        Ok(())
    })?;

    assert_eq!(heartbeats.expect(&statsz)?["statsz"]["active_servers"], 3);
    brokers.server(2).signal(Signal::TERM)?;
    for event in ["LAMEDUCK", "SHUTDOWN"] {
        assert_eq!(
            lifecycle.expect(&format!("$SYS.SERVER.{far_id}.{event}"))?["name"],
            "n2"
        );
    }
    Ok(())
}
