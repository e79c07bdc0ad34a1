//! An OpenID Connect provider in the test's process: it serves discovery and its keys, and signs any claims with ES256.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Result;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use data_encoding::BASE64URL_NOPAD;
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::server::WAIT_TIMEOUT;

pub struct Issuer {
    url: String,
    state: Arc<Mutex<State>>,
}

struct State {
    key: EcdsaKeyPair,
    rotations: usize,
    key_requests: usize,
    is_stopped: bool,
    last_request: String,
    token_response: Value,
}

impl Issuer {
    /// Starts the OIDC provider on a free loopback port. It runs until the test process ends.
    pub fn start() -> Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let address = listener.local_addr()?;
        let issuer = Self {
            url: format!("http://{address}"),
            state: Arc::new(Mutex::new(State {
                key: generate_key(),
                rotations: 0,
                key_requests: 0,
                is_stopped: false,
                last_request: String::new(),
                token_response: Value::Null,
            })),
        };
        let url = issuer.url.clone();
        let state = Arc::clone(&issuer.state);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                // Ignore I/O errors, because a test may kill the broker in the middle of a request.
                let _ = respond(&stream, &url, &state);
            }
        });
        Ok(issuer)
    }

    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns this provider's entry for the broker's `auth.issuers` setting, as inline YAML.
    pub fn config(&self, name: &str) -> String {
        self.config_with(name, "")
    }

    /// Like [`Issuer::config`], with further keys such as `account: shop, user_claim: email`.
    pub fn config_with(&self, name: &str, keys: &str) -> String {
        let url = &self.url;
        format!("{{name: {name}, url: \"{url}\", audiences: [mainstem], clock_skew: 0s, {keys}}}")
    }

    /// Returns the claims of a valid token. Its expiry is rounded up to a whole second.
    pub fn claims(&self, user: &str, roles: &[&str], lifetime: Duration) -> Value {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        json!({
            "iss": self.url,
            "aud": "mainstem",
            "sub": user,
            "roles": roles,
            "iat": now.as_secs(),
            "exp": (now + lifetime).as_secs() + 1,
        })
    }

    pub fn token(&self, user: &str, roles: &[&str], lifetime: Duration) -> String {
        self.sign(&self.claims(user, roles, lifetime))
    }

    /// Returns a signed JWT with exactly these claims.
    pub fn sign(&self, claims: &Value) -> String {
        self.sign_with_header(&json!({}), claims)
    }

    /// Like [`Issuer::sign`], but merges `header` over the default JWT header fields, `alg` and `kid`.
    pub fn sign_with_header(&self, header: &Value, claims: &Value) -> String {
        let state = self.state.lock();
        let mut fields = json!({"alg": "ES256", "kid": state.key_id()});
        for (name, value) in header.as_object().into_iter().flatten() {
            fields[name] = value.clone();
        }
        let encode = |part: &Value| BASE64URL_NOPAD.encode(part.to_string().as_bytes());
        let signed = format!("{}.{}", encode(&fields), encode(claims));
        let signature = state.key.sign(&SystemRandom::new(), signed.as_bytes());
        let signature = signature.expect("a generated key can sign");
        format!("{signed}.{}", BASE64URL_NOPAD.encode(signature.as_ref()))
    }

    /// Returns the JSON Web Key Set that is served.
    pub fn keys(&self) -> Value {
        self.state.lock().keys()
    }

    /// Replaces the signing key and its ID, and removes the previous key from the served key set.
    pub fn rotate(&self) {
        let mut state = self.state.lock();
        state.key = generate_key();
        state.rotations += 1;
    }

    /// Returns how many times the JSON Web Key Set has been fetched.
    pub fn key_requests(&self) -> usize {
        self.state.lock().key_requests
    }

    /// Returns the head and body of the latest HTTP request.
    pub fn last_request(&self) -> String {
        self.state.lock().last_request.clone()
    }

    /// Sets the token endpoint's response to any authorization code.
    pub fn set_token_response(&self, response: Value) {
        self.state.lock().token_response = response;
    }

    /// Starts an outage: connections are closed without a response. The port stays bound, so that no other test gets it, and
    /// tokens can still be signed.
    pub fn stop(&self) {
        self.state.lock().is_stopped = true;
    }
}

impl State {
    fn key_id(&self) -> String {
        format!("key-{}", self.rotations)
    }

    fn keys(&self) -> Value {
        // The public key is an uncompressed P-256 point: a format byte, then the x and y coordinates.
        let (x, y) = self.key.public_key().as_ref()[1..].split_at(32);
        json!({"keys": [{
            "kty": "EC",
            "crv": "P-256",
            "use": "sig",
            "kid": self.key_id(),
            "x": BASE64URL_NOPAD.encode(x),
            "y": BASE64URL_NOPAD.encode(y),
        }]})
    }
}

fn generate_key() -> EcdsaKeyPair {
    EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).expect("the system has randomness")
}

fn respond(mut stream: &TcpStream, url: &str, state: &Mutex<State>) -> std::io::Result<()> {
    stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
    let mut reader = BufReader::new(stream);
    let lines = reader.by_ref().lines().map_while(Result::ok);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let length = head
        .iter()
        .find_map(|line| line.strip_prefix("content-length: ")?.parse::<u64>().ok());
    let form = std::io::read_to_string(reader.take(length.unwrap_or(0)))?;
    let mut state = state.lock();
    state.last_request = format!("{}\n\n{form}", head.join("\n"));
    let (status, body) = match head.first().and_then(|line| line.split(' ').nth(1)) {
        _ if state.is_stopped => return Ok(()),
        Some("/.well-known/openid-configuration") => (
            "200 OK",
            json!({
                "issuer": url,
                "jwks_uri": format!("{url}/keys"),
                "authorization_endpoint": format!("{url}/authorize"),
                "token_endpoint": format!("{url}/token"),
            }),
        ),
        Some("/token") => ("200 OK", state.token_response.clone()),
        Some("/keys") => {
            state.key_requests += 1;
            ("200 OK", state.keys())
        }
        _ => ("404 Not Found", json!({})),
    };
    let body = body.to_string();
    let headers = format!(
        "content-type: application/json\r\ncontent-length: {}\r\nconnection: close",
        body.len()
    );
    stream.write_all(format!("HTTP/1.1 {status}\r\n{headers}\r\n\r\n{body}").as_bytes())
}
