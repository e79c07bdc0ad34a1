//! Fuzzes the JWT decoder: arbitrary text gives claims or an error, and decoded claims round-trip through encoding.
//!
//! The input is decoded as it is, and as a correctly signed payload in which `ACCOUNT` and `USER` stand for public keys.

#![no_main]

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use libfuzzer_sys::fuzz_target;
use nats_jwt::{Account, Activation, Generic, KeyPair, SigningKey, TemplateValues, User, decode};
use nkeys::KeyPairType;

fuzz_target!(|data: &[u8]| {
    let text = String::from_utf8_lossy(data);
    let _ = decode::<Generic>(nats_jwt::undecorate(&text));
    let [account, user] =
        [KeyPairType::Account, KeyPairType::User].map(|kind| KeyPair::new_from_raw(kind, [1; 32]).unwrap());
    let payload = text
        .replace("ACCOUNT", &account.public_key())
        .replace("USER", &user.public_key());
    let signed = [r#"{"typ":"JWT","alg":"ed25519-nkey"}"#, &payload]
        .map(|part| URL_SAFE_NO_PAD.encode(part))
        .join(".");
    let jwt = format!(
        "{signed}.{}",
        URL_SAFE_NO_PAD.encode(account.sign(signed.as_bytes()).unwrap())
    );
    let _ = decode::<Activation>(&jwt);
    if let Ok(claims) = decode::<User>(&jwt) {
        claims.nats.rules.allows_address(Some([127, 0, 0, 1].into()));
        claims.nats.rules.seconds_left(claims.issued_at as u32);
        if let Ok(again) = claims.encode(&account) {
            assert_eq!(decode::<User>(&again).unwrap().nats, claims.nats);
        }
    }
    if let Ok(claims) = decode::<Account>(&jwt) {
        let values = TemplateValues {
            name: &claims.name,
            tags: &claims.nats.tags,
            ..TemplateValues::default()
        };
        for key in &claims.nats.signing_keys {
            if let SigningKey::Scoped(scope) = key {
                let _ = values.expand_allow(&scope.template.permissions.publish.allow);
            }
        }
    }
});
