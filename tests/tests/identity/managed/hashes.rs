//! Which changes to a user's password close its connections.

use anyhow::Result;
use mainstem_tests::http;
use mainstem_tests::protocols::{Client as _, Message};
use serde_json::json;

use super::{Admin, BAD_LOGIN, config, expect_error, login, login_with, start};

#[test]
fn a_rabbitmq_hash_applies_to_new_logins_and_a_new_password_to_all() -> Result<()> {
    let server = start(&config())?;
    let admin = Admin::new(&server, "admin")?;
    let rabbitmq = http::Client::for_api(&server, "management")?.login("admin", "admin");
    let message = Message::new("m");
    for closing in [json!({"tags": "", "password": "new"}), json!({"tags": ""})] {
        admin.change("PUT users/ann", &json!({"password": "ann", "full_access": true}))?;
        let mut clients = vec![login(&server, "ann")?];
        // All of these set the password `test12`.
        for keeping in [
            json!({"tags": "", "password_hash": "kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR"}),
            json!({"tags": "", "password_hash": "c2FsdCVlAK/p2SVogi0jhP/YQYshPAtvSpy2tw1+Ec/Dgd96"}),
            json!({"tags": "", "password": "test12"}),
        ] {
            rabbitmq.json("PUT", "/api/users/ann", &keeping)?.ok()?;
            expect_error(login(&server, "ann"), BAD_LOGIN)?;
            clients.push(login_with(&server, "ann", "test12")?);
            for client in &mut clients {
                client.publish("a", &message)?;
            }
        }
        rabbitmq.json("PUT", "/api/users/ann", &closing)?.ok()?;
        for client in &mut clients {
            assert!(client.publish("a", &message).is_err(), "{closing}");
        }
    }
    Ok(())
}
