//! A test client that logs in with a token on any client port, and returns the protocol's own error if refused.

use anyhow::{Result, anyhow, ensure};
use mainstem_tests::server::Server;
use mainstem_tests::{amqp, http, kafka, mqtt, stomp, wire};
use tokio::net::TcpStream;

/// Each listener's name, and text that its protocol's error for a refused login must contain.
pub const PORTS: [(&str, &str); 10] = [
    ("nats", "-ERR Authorization Violation"),
    ("mqtt", "code: 134"),
    ("amqp", "ACCESS_REFUSED"),
    ("stomp", "ERROR"),
    ("kafka", "error 58"),
    ("http", "HTTP 401"),
    ("rest", "HTTP 401"),
    ("registry", "HTTP 401"),
    ("console", "HTTP 401"),
    ("management", "HTTP 401"),
];

pub enum Connection {
    Nats(wire::Wire<TcpStream>),
    Mqtt(mqtt::Wire),
    Amqp(amqp::Client),
    Stomp(stomp::Client),
    Kafka(kafka::Client),
    Http(http::Connection),
}

impl Connection {
    pub async fn login(server: &Server, port: &str, token: &str) -> Result<Self> {
        let address = server.address(port)?;
        Ok(match port {
            "nats" => Self::Nats(wire::Wire::login(address, &format!(r#""auth_token":"{token}""#)).await?),
            "mqtt" => Self::Mqtt(mqtt::Login::v5("").user("any", token).connect(address).await?),
            "amqp" => Self::Amqp(amqp_login(server, token).await?),
            "stomp" => {
                let mut client = stomp::Client::open(address)?;
                let headers = [
                    ("accept-version", "1.2"),
                    ("host", "/"),
                    ("login", "any"),
                    ("passcode", token),
                ];
                client.send("CONNECT", &headers, "")?;
                let frame = client.frame()?;
                ensure!(frame.command == "CONNECTED", "{frame:?}");
                Self::Stomp(client)
            }
            "kafka" => Self::Kafka(kafka_login(server, token)?),
            _ => {
                let path = match port {
                    "http" => "/v1/nats/t?wait=1ms",
                    "rest" => "/topics",
                    "registry" => "/subjects",
                    "console" => "/api/v1/session",
                    _ => "/api/whoami",
                };
                let mut connection = bearer(server, port, token)?.open("GET", path, b"")?;
                connection.read_response()?.ok()?;
                Self::Http(connection)
            }
        })
    }

    /// Waits for the broker to close the connection, and returns the reason that the protocol gave.
    pub async fn await_close(self) -> Result<String> {
        Ok(match self {
            Self::Nats(mut wire) => wire.await_close().await?.concat(),
            Self::Mqtt(mut wire) => format!("{:X?}", wire.await_close().await?),
            Self::Amqp(mut client) => client
                .next()
                .await
                .map_or_else(|error| Ok(error.to_string()), |event| Err(anyhow!("{event:?}")))?,
            Self::Stomp(mut client) => format!("{:?}", client.expect_error()?),
            Self::Kafka(mut client) => client.expect_close().map(|()| String::new())?,
            Self::Http(connection) => std::io::read_to_string(connection.0)?,
        })
    }
}

pub fn bearer(server: &Server, port: &str, token: &str) -> Result<http::Client> {
    Ok(http::Client::for_api(server, port)?.with_header("authorization", &format!("Bearer {token}")))
}

pub async fn amqp_login(server: &Server, token: &str) -> Result<amqp::Client> {
    let stream = TcpStream::connect(amqp::address(server)?).await?;
    amqp::Client::login(stream, amqp::Login::Plain("any", token)).await
}

fn kafka_login(server: &Server, token: &str) -> Result<kafka::Client> {
    const SASL_HANDSHAKE: i16 = 17;
    const SASL_AUTHENTICATE: i16 = 36;
    let mut client = kafka::Client::open(server)?;
    let mut call = |key, body: &[u8]| {
        client.send(key, 1, body)?;
        let response = client.read_response()?;
        let code = i16::from_be_bytes(response[..2].try_into()?);
        ensure!(code == 0, "error {code}");
        Ok(String::from_utf8_lossy(&response).into_owned())
    };
    let sized = |text: &str| [&(text.len() as u32).to_be_bytes(), text.as_bytes()].concat();
    call(SASL_HANDSHAKE, b"\0\x0bOAUTHBEARER")?;
    // OAUTHBEARER rejects a token with a SASL challenge. The error follows once the client acknowledges it (RFC 7628).
    let message = format!("n,,\x01auth=Bearer {token}\x01\x01");
    if call(SASL_AUTHENTICATE, &sized(&message))?.contains("invalid_token") {
        call(SASL_AUTHENTICATE, &sized("\x01"))?;
    }
    Ok(client)
}
