//! Quotas pause publishers without losing their messages or connections, and refuse HTTP requests.
//!
//! The publishers send several minutes' worth of their quota, so they stay paused until a test removes the quota.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mainstem_tests::cluster::free_ports;
use mainstem_tests::deadline::in_time;
use mainstem_tests::mqtt::{Login, Publish, Version};
use mainstem_tests::protocols::{Client, Endpoint, Kafka, Message, Mqtt, Nats, Protocol, is_timeout, retry};
use mainstem_tests::server::WAIT_TIMEOUT;
use mainstem_tests::wire::Wire;
use mainstem_tests::{amqp, stomp, watch};
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::TcpStream;

use crate::certificates::CertificateAuthority;
use crate::cross::brokers::{ADMIN, Brokers, administrator, in_parallel, join, user};

const SYSTEM_ADMIN: &str = "root";
const SUBJECT: &str = "readings";
const MESSAGES: usize = 100;
const MESSAGE_BYTES: usize = 4_000;
/// A byte quota so low that one message pauses its publisher for longer than any keepalive in these tests.
const BYTES_PER_SECOND: usize = 500;
const POLL_TIMEOUT: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Quota {
    None,
    ConfiguredUser,
    ConfiguredAccount,
    ManagedUser,
    ManagedAccount,
}

/// A test account with one publishing user, who is named after the account.
struct Tenant {
    name: String,
    quota: Quota,
    protocol: Protocol,
    is_tls: bool,
}

impl Tenant {
    fn all() -> Vec<Self> {
        use Quota::{ConfiguredAccount, ConfiguredUser, ManagedAccount, ManagedUser};
        let mut tenants = Vec::new();
        for quota in [
            Quota::None,
            ConfiguredUser,
            ConfiguredAccount,
            ManagedUser,
            ManagedAccount,
        ] {
            let plain = Protocol::SUBJECT_BASED.map(|protocol| (protocol, false));
            for (protocol, is_tls) in plain.into_iter().chain([(Protocol::Amqp, true)]) {
                tenants.push(Self {
                    name: format!("{quota:?}-{protocol}{}", if is_tls { "-TLS" } else { "" }),
                    quota,
                    protocol,
                    is_tls,
                });
            }
        }
        tenants
    }

    fn reader(&self) -> String {
        format!("{}-reader", self.name)
    }

    fn rates(&self) -> Value {
        match self.quota {
            Quota::ConfiguredUser | Quota::ManagedAccount => json!({"messages_per_second": 1}),
            Quota::ConfiguredAccount => configured_byte_quota(),
            _ => json!({"bytes_per_second": BYTES_PER_SECOND}),
        }
    }

    /// The admin API's path of a managed quota.
    fn quota_path(&self) -> Option<String> {
        let name = &self.name;
        match self.quota {
            Quota::ManagedUser => Some(format!("quotas/user?user={name}&account={name}")),
            Quota::ManagedAccount => Some(format!("quotas/account?account={name}")),
            _ => None,
        }
    }
}

fn configured_byte_quota() -> Value {
    json!({"bytes_per_second": format!("{BYTES_PER_SECOND}B")})
}

struct Setup {
    tenants: Vec<Tenant>,
    authority: CertificateAuthority,
    plain_amqp_port: u16,
}

impl Setup {
    fn config(&self, has_quotas: bool) -> Value {
        let member = |name: &str, account: &str| json!({"name": name, "password": name, "account": account});
        let mut users = vec![user(ADMIN), member(SYSTEM_ADMIN, "$SYS")];
        let mut accounts = Vec::new();
        for tenant in &self.tenants {
            let mut publisher = member(&tenant.name, &tenant.name);
            let mut account = json!({"name": tenant.name});
            match tenant.quota {
                Quota::ConfiguredUser if has_quotas => publisher["quota"] = tenant.rates(),
                Quota::ConfiguredAccount if has_quotas => account["quota"] = tenant.rates(),
                _ => {}
            }
            users.extend([publisher, member(&tenant.reader(), &tenant.name)]);
            accounts.push(account);
        }
        let tls = json!({
            "cert_file": self.authority.path("server.pem"),
            "key_file": self.authority.path("server.key"),
            "timeout": "30s",
            "plaintext_port": self.plain_amqp_port,
        });
        json!({"auth": {"users": users, "accounts": accounts}, "nats": {"ping_interval": "1s"}, "amqp": {"tls": tls}})
    }

    /// Sends all messages without waiting, and then stays silent until the broker's keepalive closes the connection.
    fn publish(&self, brokers: &Brokers, tenant: &Tenant) -> Result<()> {
        let name = &tenant.name;
        let address = brokers.endpoint(0, name).address(tenant.protocol);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        match tenant.protocol {
            Protocol::Nats => runtime.block_on(publish_nats(address, name)),
            Protocol::Mqtt => runtime.block_on(publish_mqtt(address, name)),
            Protocol::Amqp if tenant.is_tls => runtime.block_on(async {
                let stream = TcpStream::connect(address).await?;
                publish_amqp(self.authority.connect_tls(stream, None).await?, name).await
            }),
            Protocol::Amqp => runtime.block_on(async {
                let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.plain_amqp_port)).await?;
                publish_amqp(stream, name).await
            }),
            _ => publish_stomp(address, name),
        }
        .with_context(|| format!("publisher {name}"))
    }
}

fn bodies() -> impl Iterator<Item = String> {
    (0..MESSAGES).map(|number| format!("{number:<MESSAGE_BYTES$}"))
}

async fn publish_nats(address: SocketAddr, name: &str) -> Result<()> {
    let mut wire = Wire::login(address, &format!(r#""user":"{name}","pass":"{name}""#)).await?;
    for body in bodies() {
        wire.publish(SUBJECT, body).await?;
    }
    // Read the raw socket without answering pings, so that the broker closes the connection as stale.
    let mut rest = String::new();
    in_time(wire.into_stream().read_to_string(&mut rest)).await??;
    ensure!(rest.contains("Stale Connection"), "{rest}");
    Ok(())
}

async fn publish_mqtt(address: SocketAddr, name: &str) -> Result<()> {
    // One write, so that a busy machine cannot let the keepalive expire before the first message.
    let mut packets = Login::v5(name).user(name, name).keep_alive(1).encode();
    for body in bodies() {
        packets.extend(Publish::new(SUBJECT, &body).encode(Version::V5));
    }
    let mut wire = mainstem_tests::mqtt::Wire::open(address, Version::V5).await?;
    wire.send(packets).await?;
    let _connack = wire.packet().await?;
    let reason = wire.await_close().await?;
    ensure!(reason == Some(0x8d), "no keepalive timeout, but {reason:x?}");
    Ok(())
}

async fn publish_amqp(stream: impl AsyncRead + AsyncWrite + Unpin, name: &str) -> Result<()> {
    let mut client = amqp::Client::login_with_heartbeat(stream, amqp::Login::Plain(name, name), 1).await?;
    for body in bodies() {
        client.publish_to_exchange("amq.topic", SUBJECT, &body).await?;
    }
    let closed = in_time(client.next()).await?;
    ensure!(
        closed.as_ref().is_err_and(|error| !is_timeout(error)),
        "{closed:?}"
    );
    Ok(())
}

fn publish_stomp(address: SocketAddr, name: &str) -> Result<()> {
    let mut client = stomp::Client::open(address)?;
    let login = [
        ("login", name),
        ("passcode", name),
        ("accept-version", "1.2"),
        ("heart-beat", "1000,0"),
    ];
    client.send("CONNECT", &login, "")?;
    ensure!(client.frame()?.command == "CONNECTED");
    for body in bodies() {
        client.send("SEND", &[("destination", &format!("/topic/{SUBJECT}"))], &body)?;
    }
    let error = client.expect_error()?;
    ensure!(
        error.header("message").contains("heart-beat timeout"),
        "{error:?}"
    );
    Ok(())
}

/// A subscriber that checks the order of a tenant's messages.
struct Reader {
    client: Mqtt,
    received: usize,
}

impl Reader {
    fn subscribe(endpoint: &Endpoint) -> Result<Self> {
        let mut client = Mqtt::connect(endpoint)?.qos(0);
        client.subscribe(SUBJECT)?;
        Ok(Self { client, received: 0 })
    }

    /// Returns whether all messages arrive, each within `wait`.
    fn receives_all(&mut self, wait: Duration) -> Result<bool> {
        while self.received < MESSAGES
            && let Some(message) = self.client.poll(wait)?
        {
            let number = message.body.trim_end();
            ensure!(
                number == self.received.to_string(),
                "message {number} after {}",
                self.received
            );
            self.received += 1;
        }
        Ok(self.received == MESSAGES)
    }
}

fn is_throttled(brokers: &Brokers, account: &str) -> Result<bool> {
    let metrics = watch::get_text(brokers.server(0), "/metrics")?;
    let name = format!("mainstem_quota_throttled_seconds_total{{account=\"{account}\"}} ");
    let seconds = metrics.lines().find_map(|line| line.strip_prefix(&name));
    Ok(seconds.unwrap_or("0").parse::<f64>()? > 0.0)
}

#[test]
fn publishers_are_paused_until_their_quota_is_lifted() -> Result<()> {
    let setup = Setup {
        tenants: Tenant::all(),
        authority: CertificateAuthority::new()?,
        plain_amqp_port: free_ports(1)?[0],
    };
    let brokers = Brokers::start(1, &setup.config(true))?;
    let change_managed_quotas = |method| {
        setup
            .tenants
            .iter()
            .try_for_each(|tenant| match tenant.quota_path() {
                Some(path) => {
                    brokers.change(&brokers.endpoint(0, SYSTEM_ADMIN), method, &path, &tenant.rates())
                }
                None => Ok(()),
            })
    };
    change_managed_quotas("PUT")?;
    let subscribe = |tenant: &Tenant| Reader::subscribe(&brokers.endpoint(0, &tenant.reader()));
    let mut readers = setup.tenants.iter().map(subscribe).collect::<Result<Vec<_>>>()?;
    let (free, limited): (Vec<_>, Vec<_>) = setup
        .tenants
        .iter()
        .partition(|tenant| tenant.quota == Quota::None);
    let publish = |tenant: &&Tenant| setup.publish(&brokers, tenant);

    std::thread::scope(|scope| {
        let paused = scope.spawn(|| in_parallel(&limited, publish).into_iter().collect());
        for tenant in &limited {
            retry(WAIT_TIMEOUT, || {
                ensure!(
                    is_throttled(&brokers, &tenant.name)?,
                    "{} is not throttled",
                    tenant.name
                );
                Ok(())
            })?;
        }
        // Start the unthrottled publishers last. They return once the broker's keepalive has closed their connections.
        in_parallel(&free, publish).into_iter().collect::<Result<()>>()?;
        for (tenant, reader) in setup.tenants.iter().zip(&mut readers) {
            let is_free = tenant.quota == Quota::None;
            let is_complete = reader.receives_all(if is_free { WAIT_TIMEOUT } else { POLL_TIMEOUT })?;
            ensure!(
                is_complete == is_free,
                "{} sent {} messages",
                tenant.name,
                reader.received
            );
            ensure!(
                is_throttled(&brokers, &tenant.name)? != is_free,
                "metric of {}",
                tenant.name
            );
        }

        change_managed_quotas("DELETE")?;
        brokers.reload(&setup.config(false))?;
        for (tenant, reader) in setup.tenants.iter().zip(&mut readers) {
            ensure!(
                reader.receives_all(WAIT_TIMEOUT)?,
                "{} sent only {} messages",
                tenant.name,
                reader.received
            );
        }
        join(paused)
    })
}

#[test]
fn http_requests_are_refused_while_a_debt_remains() -> Result<()> {
    let config = |quota: Option<Value>| {
        let mut app = user("app");
        if let Some(quota) = quota {
            app["quota"] = quota;
        }
        json!({"auth": {"users": [administrator(), app]}})
    };
    let limited = config(Some(configured_byte_quota()));
    let brokers = Brokers::start(1, &limited)?;
    let admin = brokers.endpoint(0, ADMIN);
    let app = brokers.endpoint(0, "app");
    let mut nats = Nats::connect(&admin)?;
    nats.prepare("s")?;
    Kafka::connect(&admin)?.create_topic("t", &[])?;
    let clusters = brokers.http("rest", &admin)?.get("/v3/clusters")?.ok()?;
    let cluster = clusters["data"][0]["cluster_id"].as_str().context("no cluster")?;
    let v3_path = format!("/v3/clusters/{cluster}/topics/t/records");
    let requests = [
        ("http", "/v1/nats/s.x", json!(1)),
        ("http", "/v1/mqtt/topics/s/x", json!(1)),
        ("http", "/v1/stomp/topic/s.x", json!(1)),
        (
            "http",
            "/v1/amqp/exchanges/amq.topic?key=s.x&mandatory=false",
            json!(1),
        ),
        ("rest", "/topics/t", json!({"records": [{"value": "eA=="}]})),
        (
            "rest",
            &v3_path,
            json!({"value": {"type": "STRING", "data": "x"}}),
        ),
    ];
    // Each HTTP request uses a new connection, so the quota must apply across connections.
    let send_all = |endpoint: &Endpoint, is_refused: bool| {
        requests.iter().try_for_each(|(api, path, body)| {
            let response = brokers.http(api, endpoint)?.json("POST", path, body)?;
            if !is_refused {
                return response.ok().map(drop);
            }
            ensure!(
                response.status == 429,
                "{path}: {} {}",
                response.status,
                response.text()
            );
            let seconds: u64 = response
                .header("retry-after")
                .context("no Retry-After")?
                .parse()?;
            ensure!(seconds > 1, "{path}: Retry-After is {seconds}");
            Ok(())
        })
    };
    let mut stored = || {
        let mut count = |stream| nats.call(&format!("STREAM.INFO.{stream}"), &json!({}));
        anyhow::Ok(json!([
            count("s")?["state"]["messages"],
            count("t")?["state"]["messages"]
        ]))
    };

    assert!(!is_throttled(&brokers, "$G")?);
    // Exceed the quota on a NATS connection and close it. The user's HTTP requests must then be refused.
    Nats::connect(&app)?.store("s.x", &Message::new("x".repeat(MESSAGES * MESSAGE_BYTES)))?;
    assert!(is_throttled(&brokers, "$G")?);
    send_all(&app, true)?;
    brokers.reload(&limited)?;
    send_all(&app, true)?;
    send_all(&admin, false)?;
    assert_eq!(stored()?, json!([1 + 4, 2]));

    brokers.reload(&config(None))?;
    send_all(&app, false)?;
    assert_eq!(stored()?, json!([1 + 4 + 4, 2 + 2]));
    Ok(())
}
