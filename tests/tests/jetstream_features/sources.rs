//! Mirrors and sources.

use anyhow::{Result, ensure};
use mainstem_tests::cluster::Cluster;
use mainstem_tests::jetstream::{self, Api, numbered_payloads};
use mainstem_tests::server::{Server, Signal};
use serde_json::{Value, json};

use crate::jetstream_features::support::{self, Disruption};

pub async fn configure_stream(api: &mut Api, verb: &str, name: &str, mut config: Value) -> Result<Value> {
    config["name"] = name.into();
    api.call_ok(&format!("STREAM.{verb}.{name}"), &config).await
}

pub async fn await_info(
    api: &mut Api,
    stream: &str,
    pointer: &str,
    value: impl Into<Value>,
) -> Result<Value> {
    let value = value.into();
    support::retry(&format!("{stream} has {pointer} = {value}"), async || {
        let info = api
            .call_ok(&format!("STREAM.INFO.{stream}"), &Value::Null)
            .await?;
        ensure!(info.pointer(pointer) == Some(&value), "{info}");
        Ok(info)
    })
    .await
}

pub async fn get_message(api: &mut Api, stream: &str, seq: u64) -> Result<Value> {
    Ok(
        support::request(api, &format!("STREAM.MSG.GET.{stream}"), &json!({"seq": seq})).await?["message"]
            .take(),
    )
}

async fn create_durable_consumer(api: &mut Api, stream: &str) -> Result<Value> {
    api.consumer(
        stream,
        "c",
        json!({"durable_name": "c", "ack_policy": "explicit"}),
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_survive_disruptions_on_both_sides() -> Result<()> {
    Cluster::run(3, async |cluster| {
        support::create_replicated_stream(cluster, "o", json!({"duplicate_window": 3_600_000_000_000_u64}))
            .await?;
        support::create_replicated_stream(cluster, "m", json!({"mirror": {"name": "o"}})).await?;
        support::create_replicated_stream(
            cluster,
            "q",
            json!({"sources": [{"name": "m"}], "retention": "workqueue"}),
        )
        .await?;
        let mut api =
            support::create_replicated_stream(cluster, "s", json!({"sources": [{"name": "q"}]})).await?;
        let mut count = 0_u64;
        let steps = [
            (Disruption::Failover, "m"),
            (Disruption::Crash, "s"),
            (Disruption::Move, "m"),
            (Disruption::Move, "q"),
        ];
        for step in steps.into_iter().map(Some).chain([None]) {
            for _ in 0..5 {
                count += 1;
                let id = count.to_string();
                support::retry("the publish", async || {
                    let ack = api.put("o", &[("Nats-Msg-Id", &id)], &id).await?;
                    ensure!(ack["seq"] == count, "{ack}");
                    Ok(())
                })
                .await?;
            }
            match step {
                // Skip the move back to three replicas: a second move of the same stream would have to wait.
                Some((Disruption::Move, stream)) => support::set_replicas(cluster, stream, 1).await?,
                Some((disruption, stream)) => api = disruption.apply(cluster, stream).await?,
                None => {}
            }
        }
        await_info(&mut api, "s", "/state/last_seq", count).await?;
        await_info(&mut api, "q", "/state/messages", 0).await?;
        let mirror = await_info(&mut api, "m", "/mirror/active", 1).await?;
        assert_eq!(mirror.get("alternates"), None);
        let name = &mirror["cluster"]["name"];
        let alternates = json!([{"name": "o", "cluster": name}, {"name": "m", "cluster": name}]);
        await_info(&mut api, "o", "/alternates", alternates).await?;
        for seq in 1..=count {
            let original = get_message(&mut api, "o", seq).await?;
            assert_eq!(get_message(&mut api, "m", seq).await?, original);
            assert_eq!(get_message(&mut api, "s", seq).await?["data"], original["data"]);
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_missing_or_recreated_origin_is_followed() -> Result<()> {
    let mut server = jetstream::start("")?;
    let api = &mut Api::open(&server).await?;
    let info = configure_stream(api, "CREATE", "s", json!({"sources": [{"name": "o"}]})).await?;
    assert_eq!(info["sources"][0]["error"]["err_code"], 10059);
    assert_eq!(info["sources"][0]["active"], -1);
    api.stream("o", json!({"allow_direct": true})).await?;
    configure_stream(
        api,
        "CREATE",
        "m",
        json!({"mirror": {"name": "o"}, "storage": "memory"}),
    )
    .await?;
    api.fill("o.a", 5).await?;
    await_info(api, "s", "/state/messages", 5).await?;
    await_info(api, "m", "/state/messages", 5).await?;
    api.call_ok("STREAM.DELETE.o", &Value::Null).await?;
    let last = api.request("$JS.API.DIRECT.GET.o.o.a", &[], b"").await?;
    assert_eq!((last.header("Nats-Stream"), &*last.text()), (Some("m"), "5"));

    api.stream("o", json!({})).await?;
    api.fill("o.a", 2).await?;
    await_info(api, "s", "/state/messages", 7).await?;
    await_info(api, "m", "/mirror/error/err_code", 10029).await?;
    // The source position survives a purge of the copied messages.
    api.call_ok("STREAM.PURGE.s", &Value::Null).await?;
    server.restart(Signal::KILL)?;
    let api = &mut Api::open(&server).await?;
    api.publish_stored("o.a", "last").await?;
    assert_eq!(
        get_message(api, "s", 8).await?["data"],
        get_message(api, "o", 3).await?["data"]
    );
    Ok(())
}

#[tokio::test]
async fn a_re_added_source_starts_at_its_configured_position() -> Result<()> {
    let server = jetstream::start("")?;
    let api = &mut Api::open(&server).await?;
    api.stream("o", json!({})).await?;
    api.fill("o.a", 3).await?;
    let time = get_message(api, "o", 1).await?["time"].take();
    let cases = [
        ("by_seq", true, json!({"name": "o", "opt_start_seq": 2}), 2),
        ("by_time", true, json!({"name": "o", "opt_start_time": time}), 1),
        ("no_start", true, json!({"name": "o"}), 4),
        ("still_held", false, json!({"name": "o", "opt_start_seq": 2}), 4),
        ("ahead", false, json!({"name": "o", "opt_start_seq": 5}), 5),
    ];
    let config = |name: &str, sources: Value| json!({"subjects": [name], "sources": sources});
    for (name, is_purged, ..) in &cases {
        configure_stream(api, "CREATE", name, config(name, json!([{"name": "o"}]))).await?;
        await_info(api, name, "/state/last_seq", 3).await?;
        configure_stream(api, "UPDATE", name, config(name, json!([]))).await?;
        if *is_purged {
            api.call_ok(&format!("STREAM.PURGE.{name}"), &Value::Null).await?;
        }
        // Add direct publishes, which the search for the last copied message must skip.
        api.fill(name, 300).await?;
    }
    api.publish_stored("o.a", "4").await?;
    api.publish_stored("o.a", "5").await?;
    for (name, _, source, first) in cases {
        let config = config(name, json!([source]));
        configure_stream(api, "UPDATE", name, config.clone()).await?;
        let last_seq = 303 + (6 - first);
        await_info(api, name, "/state/last_seq", last_seq).await?;
        assert_eq!(
            get_message(api, name, 304).await?["data"],
            get_message(api, "o", first).await?["data"],
            "{name}"
        );

        // An update that keeps the source does not restart it.
        api.call_ok(&format!("STREAM.PURGE.{name}"), &Value::Null).await?;
        configure_stream(api, "UPDATE", name, config).await?;
        assert_eq!(
            await_info(api, name, "/sources/0/lag", 0).await?["state"]["last_seq"],
            last_seq
        );
    }
    Ok(())
}

#[tokio::test]
async fn an_origin_keeps_messages_until_a_full_destination_takes_them() -> Result<()> {
    let server = jetstream::start("")?;
    let api = &mut Api::open(&server).await?;
    for origin in ["workqueue", "interest"] {
        api.stream(origin, json!({"retention": origin, "max_consumers": 1}))
            .await?;
        let config =
            json!({"sources": [{"name": origin}], "retention": "workqueue", "discard": "new", "max_msgs": 3});
        configure_stream(api, "CREATE", "s", config).await?;
        create_durable_consumer(api, origin).await?;
        api.fill(&format!("{origin}.a"), 12).await?;
        assert_eq!(api.consume(origin, "c", 12).await?, numbered_payloads(1..=12));
        await_info(api, origin, "/state/messages", 9).await?;
        await_info(api, "s", "/sources/0/lag", 9).await?;
        await_info(
            api,
            "s",
            "/sources/0/error/description",
            "maximum messages exceeded",
        )
        .await?;
        create_durable_consumer(api, "s").await?;
        assert_eq!(api.consume("s", "c", 3).await?, numbered_payloads(1..=3));
        assert_eq!(api.consume("s", "c", 3).await?, numbered_payloads(4..=6));
        api.call_ok("STREAM.DELETE.s", &Value::Null).await?;
        assert_eq!(
            await_info(api, origin, "/state/consumer_count", 1).await?["state"]["messages"],
            0
        );
    }
    Ok(())
}

#[tokio::test]
async fn a_source_acknowledges_for_a_named_consumer() -> Result<()> {
    let server = jetstream::start("")?;
    let api = &mut Api::open(&server).await?;
    api.stream("o", json!({"retention": "workqueue"})).await?;
    let info = configure_stream(
        api,
        "CREATE",
        "s",
        json!({"sources": [{"name": "o", "consumer": {"name": "c", "deliver_subject": "d"}}]}),
    )
    .await?;
    assert_eq!(info["sources"][0]["error"]["err_code"], 10014);
    api.consumer("o", "c", json!({"durable_name": "c", "deliver_subject": "d", "ack_policy": "flow_control", "filter_subject": "o.a"})).await?;
    for subject in ["o.a", "o.b", "o.a"] {
        api.publish_stored(subject, "").await?;
    }
    await_info(api, "s", "/state/messages", 2).await?;
    assert_eq!(
        await_info(api, "o", "/state/messages", 1).await?["state"]["first_seq"],
        2
    );
    Ok(())
}

#[tokio::test]
async fn a_mirror_acknowledges_nothing_uncopied_in_a_recreated_origin() -> Result<()> {
    let server = jetstream::start("")?;
    let api = &mut Api::open(&server).await?;
    let consumer = json!({"durable_name": "c", "deliver_subject": "d", "ack_policy": "flow_control"});
    api.stream("o", json!({"retention": "workqueue"})).await?;
    api.consumer("o", "c", consumer.clone()).await?;
    api.publish_stored("o.a", "old").await?;
    let mirror = json!({"mirror": {"name": "o", "consumer": {"name": "c", "deliver_subject": "d"}}});
    configure_stream(api, "CREATE", "m", mirror).await?;
    await_info(api, "o", "/state/messages", 0).await?;

    api.call_ok("STREAM.DELETE.o", &Value::Null).await?;
    api.stream("o", json!({"retention": "workqueue"})).await?;
    api.publish_stored("o.a", "new").await?;
    api.consumer("o", "c", consumer).await?;
    let reason = "the origin was created again: create the mirror again too";
    await_info(api, "m", "/mirror/error/description", reason).await?;
    await_info(api, "o", "/state/messages", 1).await?;
    Ok(())
}

#[tokio::test]
async fn a_message_that_never_fits_is_skipped_unless_that_would_lose_it() -> Result<()> {
    let server = jetstream::start("")?;
    let api = &mut Api::open(&server).await?;
    for origin in ["limits", "workqueue"] {
        api.stream(origin, json!({"retention": origin})).await?;
        for size in [1, 500, 1] {
            api.publish_stored(&format!("{origin}.a"), "x".repeat(size))
                .await?;
        }
        configure_stream(
            api,
            "CREATE",
            &origin[..1],
            json!({"mirror": {"name": origin}, "max_msg_size": 100}),
        )
        .await?;
    }
    assert_eq!(
        await_info(api, "l", "/state/last_seq", 3).await?["state"]["messages"],
        2
    );
    assert_eq!(
        await_info(api, "w", "/mirror/error/err_code", 10029).await?["mirror"]["lag"],
        2
    );
    configure_stream(api, "UPDATE", "w", json!({"mirror": {"name": "workqueue"}})).await?;
    await_info(api, "w", "/state/messages", 3).await.map(drop)
}

async fn login(server: &Server, user: &str) -> Result<Api> {
    Api::login(server, &format!(r#""user":"{user}","pass":"p""#)).await
}

#[tokio::test]
async fn mirrors_and_sources_use_the_permissions_of_the_configuring_user() -> Result<()> {
    let server = jetstream::start(
        r#"authorization { users: [
        {user: admin, password: p},
        {user: ann, password: p, permissions: {subscribe: {deny: ["o.secret"]}}},
        {user: cy, password: p, permissions: {publish: {deny: ["x.a"]}}},
        {user: bob, password: p, permissions: {publish: {allow: ["$JS.API.*.*.mine"]}}}
    ] }"#,
    )?;
    let api = &mut login(&server, "admin").await?;
    api.stream("o", json!({})).await?;
    configure_stream(api, "CREATE", "all", json!({"mirror": {"name": "o"}})).await?;
    api.call_refused(
        10052,
        "STREAM.CREATE.x",
        &json!({"name": "x", "mirror": {"name": "$MQTT_msgs"}}),
    )
    .await?;
    let renamed = json!({"name": "o", "subject_transforms": [{"src": "o.*", "dest": "x.$1"}]});
    for (user, route, body) in [
        (
            "ann",
            "STREAM.CREATE.mine",
            json!({"name": "mine", "sources": [renamed]}),
        ),
        (
            "ann",
            "STREAM.CREATE.mine",
            json!({"name": "mine", "mirror": {"name": "all"}}),
        ),
        (
            "cy",
            "STREAM.CREATE.mine",
            json!({"name": "mine", "sources": [renamed]}),
        ),
        ("ann", "STREAM.MSG.GET.all", json!({"seq": 1})),
        ("ann", "STREAM.UPDATE.all", json!({"name": "all"})),
        ("ann", "STREAM.IMPORT.all", json!({})),
        (
            "bob",
            "STREAM.CREATE.mine",
            json!({"name": "mine", "mirror": {"name": "o"}}),
        ),
    ] {
        let result = login(&server, user).await?.call(route, &body).await;
        assert!(
            format!("{result:?}").contains("Permissions Violation"),
            "{user} {route}: {result:?}"
        );
    }

    let reload = |from: &str, to: &str| {
        let file = server.dir().join("server.conf");
        std::fs::write(&file, std::fs::read_to_string(&file)?.replace(from, to))?;
        server.signal(Signal::HUP)
    };
    configure_stream(
        &mut login(&server, "ann").await?,
        "CREATE",
        "mine",
        json!({"sources": [{"name": "o", "filter_subject": "o.open"}]}),
    )
    .await?;
    api.publish_stored("o.open", "1").await?;
    await_info(api, "mine", "/state/messages", 1).await?;
    reload("o.secret", "o.open")?;
    server.await_log("Reloaded")?;
    api.publish_stored("o.open", "2").await?;
    assert_eq!(
        await_info(api, "mine", "/sources/0/error/err_code", 10045).await?["state"]["messages"],
        1
    );
    reload("o.open", "o.secret")?;
    await_info(api, "mine", "/state/messages", 2).await.map(drop)
}
