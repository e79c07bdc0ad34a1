//! Mappings, exports and imports in the flow view, in `mainstem flow` and in `/accountz`.

use anyhow::Result;
use mainstem_tests::server::Signal;
use mainstem_tests::{kafka, watch};
use serde_json::{Value, json};

use super::commands::run_ok;
use super::support::{Api, json_contains};
use crate::accounts::issuing::{Key, Operator, User};

const CONFIG: &str = r#"
auth:
  no_auth_user: ada
  accounts:
    - name: shop
      mappings: [{source: "order.*", destinations: [{subject: "orders.$1", weight: 90}]}]
      exports: [{stream: "orders.>", accounts: [books, audit]}, {service: "stock.*"}]
    - name: books
      imports:
        - {stream: "orders.>", account: shop, prefix: shop}
        - {service: "stock.*", account: shop, to: "shop.stock.$1", share: true}
    - {name: audit, imports: [{stream: "orders.large", account: shop}]}
  users:
    - {name: ada, password: ada, account: shop, admin_role: administrator}
    - {name: vera, password: vera, account: shop, admin_role: viewer}
    - {name: bob, password: bob, account: books, admin_role: administrator}
    - name: limited
      password: limited
      account: shop
      admin_role: administrator
      permissions: {publish: {allow: [order.*]}, subscribe: {allow: [order.*]}}
"#;

fn trace(api: &Api, subject: &str) -> Result<Value> {
    api.get(&format!("flow?kind=subject&name={subject}"))
}

#[test]
fn each_user_sees_its_own_side_and_a_reload_changes_it() -> Result<()> {
    let server = kafka::start(CONFIG)?;
    let api = Api::new(&server)?;
    assert_eq!(
        run_ok(&server, "flow subject order.1")?,
        "mapping order.1 (matches order.*)\n\
         ├─ subject order.1 (via 10%)\n\
         └─ subject orders.1 (via 90%)\n   \
            └─ stream export orders.> (private)\n      \
               └─ account books (via orders.>)\n"
    );
    assert!(run_ok(&server, "flow")?.contains("audit, books"));
    for (user, subject, shown, hidden) in [
        ("vera", "order.large", "stream_export", "audit"),
        ("bob", "shop.orders.large", "stream_import", "audit"),
        ("limited", "order.large", "mapping", "export\""),
    ] {
        let api = api.login(user);
        for response in [trace(&api, subject)?, api.get("flow/sharing")?] {
            let text = response.to_string();
            assert!(text.contains(shown) && !text.contains(hidden), "{user}: {text}");
        }
    }

    let detail = |name: &str| {
        watch::get_json(&server, &format!("/accountz?acc={name}")).map(|all| all["account_detail"].clone())
    };
    assert_eq!(
        detail("shop")?["mappings"],
        json!({"order.*": [{"subject": "orders.$1", "weight": 90}]})
    );
    assert_eq!(
        detail("shop")?["exports"],
        json!([
            {"subject": "orders.>", "type": "stream", "approved_accounts": ["books", "audit"]},
            {"subject": "stock.*", "type": "service", "response_type": "Singleton"},
        ])
    );
    assert_eq!(
        detail("books")?["imports"][1],
        json!({"subject": "stock.*", "account": "shop", "to": "shop.stock.*", "local_subject": "shop.stock.*",
               "type": "service", "invalid": false, "share": true, "tracking": false})
    );

    let reload = |config: String, line: &str| {
        std::fs::write(server.dir().join("mainstem.yaml"), config)?;
        server.signal(Signal::HUP)?;
        server.await_log(line)
    };
    let renamed = CONFIG.replace("prefix: shop", "prefix: new");
    reload(
        renamed.replace("[books, audit]", "[books]"),
        "mainstem.yaml:12:31: auth.accounts[2].imports[0]",
    )?;
    let jwt = Operator::new().jwt();
    reload(
        format!("auth: {{operator: {{jwts: [{jwt}]}}}}"),
        "operator mode on or off requires a restart",
    )?;
    assert_eq!(detail("books")?["imports"][0]["local_subject"], "shop.orders.>");
    reload(renamed, "Reloaded server configuration")?;
    assert_eq!(detail("books")?["imports"][0]["local_subject"], "new.orders.>");
    Ok(())
}

#[test]
fn an_import_in_a_jwt_shows_why_it_is_inactive() -> Result<()> {
    let (operator, shop, books) = (Operator::new(), Key::account(), Key::account());
    let import = |subject: &str| json!({"type": "stream", "account": shop.id, "subject": subject});
    let exports = json!({"exports": [{"type": "stream", "subject": "open"}, {"type": "stream", "subject": "closed", "token_req": true}]});
    let preload = [
        operator.account(&operator.system, json!({}), json!({})),
        operator.account(&shop, exports, json!({})),
        operator.account(
            &books,
            json!({"imports": [import("open"), import("closed")]}),
            json!({"name": "books"}),
        ),
    ];
    let server = kafka::start(
        &json!({"auth": {"operator": {"jwts": [operator.jwt()], "preload": preload}}}).to_string(),
    )?;
    let api = Api(Api::new(&server)?
        .0
        .login("sys", &User::bearer(&operator.system).jwt));
    let reason = "stream import not authorized: the export is not granted to the importer";
    api.await_matching(
        &format!("flow/sharing?account={}", books.id),
        &json!({"items": [{"subject": "open", "inactive": null}, {"subject": "closed", "inactive": reason}]}),
    )?;
    let flow = trace(&api, &format!("closed&account={}", books.id))?;
    assert_eq!(flow["nodes"][1]["inactive"], reason, "{flow}");
    let found = watch::get_json(&server, &format!("/accountz?acc={}", books.id))?;
    let expected =
        json!({"name_tag": "books", "complete": false, "imports": [{"invalid": false}, {"invalid": true}]});
    assert!(json_contains(&found["account_detail"], &expected), "{found}");
    Ok(())
}
