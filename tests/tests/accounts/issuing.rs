//! Issues NATS JWTs, without the broker's own code.

use std::time::{SystemTime, UNIX_EPOCH};

use data_encoding::BASE64URL_NOPAD;
use nkeys::KeyPair;
use serde_json::{Value, json};

pub fn now() -> i64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH);
    elapsed.unwrap_or_default().as_secs() as i64
}

/// Merges the fields of the JSON object `changes` over `defaults`.
fn merged(mut defaults: Value, changes: &Value) -> Value {
    for (key, value) in changes.as_object().into_iter().flatten() {
        defaults[key] = value.clone();
    }
    defaults
}

pub struct Key {
    pub pair: KeyPair,
    pub id: String,
}

impl Key {
    fn new(pair: KeyPair) -> Self {
        Self {
            id: pair.public_key(),
            pair,
        }
    }

    pub fn operator() -> Self {
        Self::new(KeyPair::new_operator())
    }

    pub fn account() -> Self {
        Self::new(KeyPair::new_account())
    }

    pub fn user() -> Self {
        Self::new(KeyPair::new_user())
    }

    /// Signs a JWT that was issued now, unless `claims` says otherwise.
    pub fn jwt(&self, kind: &str, subject: &str, nats: Value, claims: Value) -> String {
        let nats = merged(json!({"type": kind, "version": 2}), &nats);
        let payload = merged(
            json!({"iss": self.id, "sub": subject, "iat": now(), "nats": nats}),
            &claims,
        );
        let header = json!({"typ": "JWT", "alg": "ed25519-nkey"});
        let signed = [header, payload].map(|part| BASE64URL_NOPAD.encode(part.to_string().as_bytes()));
        let signed = signed.join(".");
        let signature = self.pair.sign(signed.as_bytes()).expect("the key has a seed");
        format!("{signed}.{}", BASE64URL_NOPAD.encode(&signature))
    }
}

pub struct User {
    pub key: Key,
    pub jwt: String,
}

impl User {
    /// Creates a user key and JWT. The user has no limits unless the `nats` claims set them.
    pub fn new(signer: &Key, nats: Value, claims: Value) -> Self {
        let key = Key::user();
        let nats = merged(json!({"subs": -1, "data": -1, "payload": -1}), &nats);
        Self {
            jwt: signer.jwt("user", &key.id, nats, claims),
            key,
        }
    }

    pub fn bearer(signer: &Key) -> Self {
        Self::new(signer, json!({"bearer_token": true}), json!({}))
    }

    /// Returns the user's JWT and seed as the text of a NATS `.creds` file.
    pub fn creds(&self) -> String {
        let seed = self.key.pair.seed().expect("the key has a seed");
        let blocks = [("NATS USER JWT", &self.jwt), ("USER NKEY SEED", &seed)];
        blocks
            .map(|(label, text)| format!("-----BEGIN {label}-----\n{text}\n------END {label}------\n\n"))
            .concat()
    }

    pub fn options(&self) -> async_nats::ConnectOptions {
        async_nats::ConnectOptions::with_credentials(&self.creds()).expect("valid credentials")
    }
}

pub struct Operator {
    pub key: Key,
    pub system: Key,
    /// An unrestricted user of the system account.
    pub admin: User,
}

impl Operator {
    pub fn new() -> Self {
        let system = Key::account();
        Self {
            key: Key::operator(),
            admin: User::new(&system, json!({}), json!({})),
            system,
        }
    }

    pub fn jwt(&self) -> String {
        let nats = json!({"system_account": self.system.id});
        self.key.jwt("operator", &self.key.id, nats, json!({}))
    }

    /// Signs an account JWT. The account has no limits and no JetStream access, unless `nats.limits` says otherwise.
    pub fn account(&self, key: &Key, mut nats: Value, claims: Value) -> String {
        let unlimited = json!({"subs": -1, "data": -1, "payload": -1, "imports": -1, "exports": -1,
            "wildcards": true, "conn": -1, "leaf": -1});
        nats["limits"] = merged(unlimited, &nats["limits"]);
        self.key.jwt("account", &key.id, nats, claims)
    }

    /// A configuration in nats-server's format that preloads the system account and `accounts`.
    pub fn conf(&self, resolver: &str, accounts: &[&str]) -> String {
        let system = self.account(&self.system, json!({}), json!({}));
        let entry = |jwt: &str| {
            let payload = BASE64URL_NOPAD.decode(jwt.split('.').nth(1)?.as_bytes()).ok()?;
            let claims: Value = serde_json::from_slice(&payload).ok()?;
            Some(format!("{}: \"{jwt}\"\n", claims["sub"].as_str()?))
        };
        let preload: String = [&*system]
            .iter()
            .chain(accounts)
            .filter_map(|jwt| entry(jwt))
            .collect();
        format!(
            "operator: \"{}\"\nresolver: {resolver}\nresolver_preload: {{\n{preload}}}\n",
            self.jwt()
        )
    }
}
