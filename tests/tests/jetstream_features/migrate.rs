//! Tests of `mainstem migrate nats`. The origin is the nats-server binary named by `MIGRATE_FROM`, or else this broker.

use std::process::{Command, Output};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Result, ensure};
use mainstem_tests::binaries;
use mainstem_tests::cluster::Cluster;
use mainstem_tests::jetstream::{self, Api, numbered_payloads};
use mainstem_tests::process::Timed as _;
use mainstem_tests::server::{Launch, Server};
use serde_json::{Value, json};

use crate::jetstream_features::sources::{await_info, configure_stream, get_message};
use crate::jetstream_features::support::{self, Disruption};

fn start_origin() -> Result<Server> {
    let program = std::env::var_os("MIGRATE_FROM").map_or_else(binaries::broker, |path| Ok(path.into()))?;
    Launch::jetstream(&program, "")?.start()
}

fn migrate(from: &Server, to: &Server, options: &[&str]) -> Result<Output> {
    let from = from.nats_address()?.to_string();
    let to = to.nats_address()?.to_string();
    Ok(Command::new(binaries::broker()?)
        .args(["migrate", "nats", &from, "--server", &to])
        .args(options)
        .timed_output()?)
}

/// Runs a migration that must succeed, and returns its stdout and stderr.
fn migrate_ok(from: &Server, to: &Server, options: &[&str]) -> Result<String> {
    let output = migrate(from, to, options)?;
    ensure!(output.status.success(), "{output:?}");
    Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
}

/// Returns the standard error of a failed run.
fn migrate_err(from: &Server, to: &Server, options: &[&str]) -> Result<String> {
    let output = migrate(from, to, options)?;
    ensure!(output.status.code() == Some(1), "{output:?}");
    Ok(String::from_utf8(output.stderr)?)
}

async fn create_durable_consumer(api: &mut Api, stream: &str, name: &str) -> Result<Value> {
    api.consumer(
        stream,
        name,
        json!({"durable_name": name, "ack_policy": "explicit"}),
    )
    .await
}

/// Imports the payload `x` at a sequence.
async fn import_message(api: &mut Api, stream: &str, seq: u64, subject: &str) -> Result<()> {
    let item = json!({"seq": seq, "time": "2020-01-01T00:00:00Z", "sizes": [subject.len(), 0, 1]});
    let route = format!("$JS.API.STREAM.IMPORT.{stream}");
    let response = api.put(&route, &[], format!("{{}}\n{item}\n{subject}x")).await?;
    ensure!(response["error"].is_null(), "{response}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_resumes_and_keeps_sequences_times_and_positions() -> Result<()> {
    let origin = start_origin()?;
    let old = &mut Api::open(&origin).await?;
    for name in ["limits", "workqueue", "interest"] {
        old.stream(name, json!({"retention": name, "first_seq": 101}))
            .await?;
        old.consumer(name, "c", json!({"durable_name": "c", "ack_policy": "explicit"}))
            .await?;
        old.fill(&format!("{name}.a"), 6).await?;
        old.consume(name, "c", 2).await?;
    }
    configure_stream(old, "CREATE", "copy", json!({"sources": [{"name": "limits"}]})).await?;
    await_info(old, "copy", "/state/messages", 6).await?;
    Cluster::run(3, async |cluster| {
        support::create_replicated_stream(cluster, "ready", json!({})).await?;
        let output = migrate(&origin, cluster.node(0), &["--replicas=3", "--keep-open"])?;
        ensure!(output.status.success(), "{output:?}");
        let new = &mut Disruption::Crash.apply(cluster, "limits").await?;

        for name in ["limits", "workqueue", "interest"] {
            old.consume(name, "c", 1).await?;
            old.put(&format!("{name}.b"), &[("A", "b")], "7").await?;
        }
        old.publish_stored("limits.a", "deleted").await?;
        await_info(old, "copy", "/state/messages", 8).await?;
        await_info(old, "workqueue", "/state/messages", 4).await?;
        await_info(old, "interest", "/state/messages", 4).await?;
        for seq in [102, 108] {
            old.call_ok("STREAM.MSG.DELETE.limits", &json!({"seq": seq}))
                .await?;
        }
        for node in [1, 2] {
            let output = migrate(&origin, cluster.node(node), &["--replicas=3"])?;
            ensure!(output.status.success(), "{output:?}");
        }
        for name in ["limits", "workqueue", "interest"] {
            let state = old.state(name).await?;
            let copy = support::request(new, &format!("STREAM.INFO.{name}"), &Value::Null).await?;
            for field in [
                "messages",
                "bytes",
                "first_seq",
                "first_ts",
                "last_seq",
                "consumer_count",
            ] {
                assert_eq!(copy["state"][field], state[field], "{name} {field}");
            }
            for seq in 104..=107 {
                assert_eq!(
                    get_message(new, name, seq).await?,
                    get_message(old, name, seq).await?
                );
            }
            assert_eq!(new.consume(name, "c", 4).await?, numbered_payloads(4..=7));
        }
        support::retry("the publish", async || {
            ensure!(new.put("limits.a", &[("Nats-Msg-Id", "new")], "new").await?["seq"] == 109);
            Ok(())
        })
        .await?;
        assert_eq!(
            get_message(new, "copy", 9).await?["data"],
            get_message(new, "limits", 109).await?["data"]
        );
        Ok(())
    })
    .await
}

#[tokio::test]
async fn imports_must_be_valid_and_target_a_stream_being_migrated() -> Result<()> {
    let origin = start_origin()?;
    let target = jetstream::start("")?;
    let old = &mut Api::open(&origin).await?;
    let new = &mut Api::open(&target).await?;
    for name in ["a", "b"] {
        old.stream(name, json!({})).await?;
        old.fill(&format!("{name}.x"), 2).await?;
    }
    new.stream("a", json!({})).await?;
    let output = migrate(&origin, &target, &["--keep-open"])?;
    assert!(
        !output.status.success() && String::from_utf8_lossy(&output.stderr).contains("a different stream"),
        "{output:?}"
    );
    new.call_refused(10052, "STREAM.IMPORT.a", &json!({})).await?;
    assert_eq!(
        new.put("b.x", &[], "early").await?["error"]["description"],
        "stream is being migrated"
    );
    for (previous, seq, year, subject, code) in [
        (5, 6_u64, 2020, "b.x", 10071),
        (2, 2, 2020, "b.x", 10003),
        (2, 3, 2200, "b.x", 10003),
        (2, 3, 2020, "b x", 10003),
        (2, 3, 2020, "b", 10003),
        (2, 1 << 60, 2020, "b.x", 10052),
    ] {
        let item = json!({"seq": seq, "time": format!("{year}-01-01T00:00:00Z"), "sizes": [3, 0, 0]});
        let response = new
            .put(
                "$JS.API.STREAM.IMPORT.b",
                &[],
                format!("{}\n{item}\n{subject}", json!({"previous": previous})),
            )
            .await?;
        assert_eq!(response["error"]["err_code"], code, "{item}");
    }
    let ahead = json!({"config": {"durable_name": "c"}, "created": "2020-01-01T00:00:00Z", "stream_seq": 3, "consumer_seq": 3});
    new.call_refused(10052, "STREAM.IMPORT.b", &json!({"consumer": ahead}))
        .await?;
    assert_eq!(new.state("a").await?["last_seq"], 0);
    assert_eq!(new.state("b").await?["last_seq"], 2);
    Ok(())
}

#[tokio::test]
async fn sources_neither_repeat_nor_skip_messages() -> Result<()> {
    let origin = start_origin()?;
    let target = jetstream::start("")?;
    let old = &mut Api::open(&origin).await?;
    let new = &mut Api::open(&target).await?;
    old.stream("o", json!({})).await?;
    old.fill("o.job", 5).await?;
    old.publish_stored("o.key", "old").await?;
    let renamed = json!([{"name": "o", "subject_transforms": [{"src": "o.key", "dest": "bucket.key"}]}]);
    let jobs = json!([{"name": "o", "filter_subject": "o.job"}]);
    for (name, config, count) in [
        (
            "bucket",
            json!({"sources": renamed, "subjects": ["bucket.*"], "max_msgs_per_subject": 1, "discard": "new"}),
            1,
        ),
        (
            "jobs",
            json!({"sources": jobs, "retention": "workqueue", "max_msgs": 9, "discard": "new"}),
            5,
        ),
        (
            "full",
            json!({"sources": jobs, "max_msgs": 4, "discard": "new"}),
            4,
        ),
    ] {
        configure_stream(old, "CREATE", name, config).await?;
        await_info(old, name, "/state/messages", count).await?;
    }
    old.publish_stored("bucket.key", "newer").await?;
    create_durable_consumer(old, "jobs", "c").await?;
    old.consume("jobs", "c", 5).await?;
    await_info(old, "jobs", "/state/messages", 0).await?;

    // Source positions must be correct even if their origin stream was migrated in an earlier run.
    migrate_ok(&origin, &target, &["--stream=o"])?;
    let printed = migrate_ok(&origin, &target, &[])?;
    assert!(
        printed.contains(r#"full: source "o" has 1 messages left"#),
        "{printed}"
    );

    new.publish_stored("o.job", "6").await?;
    assert_eq!(new.consume("jobs", "c", 1).await?, ["6"]);
    new.publish_stored("o.key", "newest").await?;
    await_info(new, "bucket", "/state/first_seq", 3).await?;
    assert_eq!(
        get_message(new, "bucket", 3).await?["data"],
        get_message(new, "o", 8).await?["data"]
    );
    configure_stream(new, "UPDATE", "full", json!({"sources": jobs})).await?;
    create_durable_consumer(new, "full", "c").await?;
    assert_eq!(new.consume("full", "c", 6).await?, numbered_payloads(1..=6));
    Ok(())
}

#[tokio::test]
async fn a_repeated_run_accepts_copies_that_have_caught_up_and_names_other_differences() -> Result<()> {
    let origin = start_origin()?;
    let target = jetstream::start("")?;
    let old = &mut Api::open(&origin).await?;
    let new = &mut Api::open(&target).await?;
    // Only the target has the upstream stream, so the originals stay empty, as if they were stalled.
    new.stream("o", json!({})).await?;
    new.fill("o.a", 3).await?;
    configure_stream(old, "CREATE", "mirror", json!({"mirror": {"name": "o"}})).await?;
    configure_stream(old, "CREATE", "sourcing", json!({"sources": [{"name": "o"}]})).await?;
    migrate_ok(&origin, &target, &[])?;
    for name in ["mirror", "sourcing"] {
        await_info(new, name, "/state/messages", 3).await?;
    }
    let printed = migrate_ok(&origin, &target, &[])?;
    for text in ["already complete", "3 messages have reached the copy"] {
        assert_eq!(printed.matches(text).count(), 2, "{printed}");
    }

    old.stream("o", json!({})).await?;
    configure_stream(old, "CREATE", "other", json!({"sources": [{"name": "absent"}]})).await?;
    configure_stream(new, "CREATE", "other", json!({"sources": [{"name": "o"}]})).await?;
    await_info(new, "other", "/state/messages", 3).await?;
    let errors = migrate_err(&origin, &target, &[])?;
    let cause = "no message in common (the original ends at sequence 0, the target at 3)";
    assert_eq!(errors.matches(cause).count(), 2, "{errors}");
    assert!(!errors.contains("run the command again"), "{errors}");
    Ok(())
}

/// A holding consumer keeps a work queue's messages until a source has copied them. nats-server acknowledges sourced messages
/// only periodically, so that consumer can lag behind the copy. This broker acknowledges immediately, so the test imports the
/// lagging state directly.
#[tokio::test]
async fn an_imported_holding_consumer_releases_only_copied_messages() -> Result<()> {
    let target = jetstream::start("")?;
    let new = &mut Api::open(&target).await?;
    let importing = json!({"mainstem.importing": "test"});
    let mut queue = json!({"subjects": ["q"], "retention": "workqueue", "metadata": importing});
    let mut copy = json!({"sources": [{"name": "q"}], "metadata": importing});
    configure_stream(new, "CREATE", "q", queue.clone()).await?;
    configure_stream(new, "CREATE", "copy", copy.clone()).await?;
    for seq in 1..=4 {
        import_message(new, "q", seq, "q").await?;
    }
    let time = "2020-01-01T00:00:00Z";
    let hold = |stream: &str, floor: u64| {
        let consumer = json!({"config": {}, "created": time, "stream_seq": floor, "consumer_seq": 0});
        json!({"hold": {"stream": stream, "consumer": consumer}})
    };
    new.call_refused(10059, "STREAM.IMPORT.q", &hold("absent", 1))
        .await?;
    new.call_refused(10052, "STREAM.IMPORT.q", &hold("copy", 5))
        .await?;
    // The source has started after message 1, and has copied 2 and 3.
    new.call_ok("STREAM.IMPORT.q", &hold("copy", 1)).await?;
    new.call_ok(
        "STREAM.IMPORT.copy",
        &json!({"sources": [{"index": 0, "seq": 3, "time": time}]}),
    )
    .await?;
    for (name, config) in [("q", &mut queue), ("copy", &mut copy)] {
        config["metadata"] = json!({});
        configure_stream(new, "UPDATE", name, config.clone()).await?;
    }
    await_info(new, "q", "/state/messages", 1).await?;
    assert_eq!(new.state("q").await?["first_seq"], 1);
    assert_eq!(new.state("copy").await?["messages"], 1);
    new.call_refused(10052, "STREAM.IMPORT.q", &hold("copy", 1))
        .await?;
    Ok(())
}

#[tokio::test]
async fn a_schedule_continues_at_its_next_deadline() -> Result<()> {
    let origin = start_origin()?;
    let target = jetstream::start("")?;
    let old = &mut Api::open(&origin).await?;
    let new = &mut Api::open(&target).await?;
    old.stream("s", json!({"allow_msg_schedules": true})).await?;
    let schedule = |pattern, target| [("Nats-Schedule", pattern), ("Nats-Schedule-Target", target)];
    // This daily cron schedule is due in three seconds, and then not until tomorrow.
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let daily = format!(
        "{} {} {} * * *",
        (now + 3) % 60,
        (now + 3) / 60 % 60,
        (now + 3) / 3600 % 24
    );
    old.put("s.plan.daily", &schedule(daily.as_str(), "s.daily"), "1")
        .await?;
    old.put("s.plan.often", &schedule("@every 1s", "s.often"), "1")
        .await?;
    migrate_ok(&origin, &target, &["--keep-open"])?;
    let last_daily = json!({"last_by_subj": "s.daily"});
    let fired = support::request(old, "STREAM.MSG.GET.s", &last_daily).await?;
    // Delete the fired message, as a work queue ack would.
    old.call_ok("STREAM.MSG.DELETE.s", &json!({"seq": fired["message"]["seq"]}))
        .await?;

    migrate_ok(&origin, &target, &[])?;
    let end = new.state("s").await?["last_seq"].as_u64().unwrap_or(0);
    assert_eq!(get_message(new, "s", end + 1).await?["subject"], "s.often");
    new.call_refused(10037, "STREAM.MSG.GET.s", &last_daily).await?;
    Ok(())
}

#[tokio::test]
async fn a_named_consumer_is_copied_and_keeps_the_messages_of_an_interest_stream() -> Result<()> {
    let origin = start_origin()?;
    let target = jetstream::start("")?;
    let old = &mut Api::open(&origin).await?;
    let new = &mut Api::open(&target).await?;
    old.stream("s", json!({"retention": "interest"})).await?;
    create_durable_consumer(old, "s", "replaced").await?;
    old.fill("s.a", 3).await?;
    migrate_ok(&origin, &target, &["--keep-open"])?;
    let named =
        json!({"name": "named", "ack_policy": "explicit", "inactive_threshold": 3_600_000_000_000_u64});
    old.call_ok(
        "CONSUMER.CREATE.s.named",
        &json!({"stream_name": "s", "config": named}),
    )
    .await?;
    old.consume("s", "named", 1).await?;
    old.call_ok("CONSUMER.DELETE.s.replaced", &Value::Null).await?;
    migrate_ok(&origin, &target, &[])?;
    new.publish_stored("s.a", "4").await?;
    assert_eq!(new.consume("s", "named", 3).await?, numbered_payloads(2..=4));
    assert_eq!(new.state("s").await?["consumer_count"], 1);
    Ok(())
}

#[tokio::test]
async fn a_stream_of_advisories_and_its_mirror_are_completed() -> Result<()> {
    let origin = start_origin()?;
    let target = jetstream::start("")?;
    let old = &mut Api::open(&origin).await?;
    configure_stream(
        old,
        "CREATE",
        "audit",
        json!({"subjects": ["$JS.EVENT.ADVISORY.API"]}),
    )
    .await?;
    configure_stream(old, "CREATE", "mirror", json!({"mirror": {"name": "audit"}})).await?;
    get_message(old, "mirror", 1).await?;
    let printed = migrate_ok(&origin, &target, &[])?;
    assert!(
        printed.contains("audit: complete") && printed.contains("mirror: complete"),
        "{printed}"
    );
    let printed = migrate_ok(&origin, &target, &[])?;
    assert_eq!(printed.matches("already complete").count(), 2, "{printed}");
    Ok(())
}

#[tokio::test]
async fn ten_million_deleted_sequences_do_not_stop_a_later_run() -> Result<()> {
    // The origin is this broker, because only its import API can create such a sequence gap quickly.
    let origin = jetstream::start("")?;
    let target = jetstream::start("")?;
    let old = &mut Api::open(&origin).await?;
    let new = &mut Api::open(&target).await?;
    old.stream("s", json!({"metadata": {"mainstem.importing": "test"}}))
        .await?;
    for seq in [1, 2, 10_000_000] {
        import_message(old, "s", seq, "s.a").await?;
    }
    old.call_ok("STREAM.UPDATE.s", &jetstream::stream_config("s", json!({})))
        .await?;
    migrate_ok(&origin, &target, &["--keep-open"])?;
    old.call_ok("STREAM.MSG.DELETE.s", &json!({"seq": 2})).await?;
    migrate_ok(&origin, &target, &["--compare-new"])?;
    assert_eq!(new.state("s").await?["messages"], 2);
    assert_eq!(new.publish_stored("s.a", "next").await?, 10_000_001);
    Ok(())
}

#[tokio::test]
async fn missing_or_different_messages_fail_a_run() -> Result<()> {
    let origin = start_origin()?;
    let target = jetstream::start("")?;
    let old = &mut Api::open(&origin).await?;
    let new = &mut Api::open(&target).await?;
    for name in ["missing", "different", "intact"] {
        old.stream(name, json!({})).await?;
        old.fill(&format!("{name}.a"), 3).await?;
    }
    // This broker uses whitespace padding in headers to tag the properties of other protocols. Padded user headers must still be
    // copied unchanged.
    old.put("intact.a", &[("Padded", " a"), ("More", "   b")], "4")
        .await?;
    migrate_ok(&origin, &target, &["--keep-open"])?;
    new.call_ok("STREAM.MSG.DELETE.missing", &json!({"seq": 2}))
        .await?;
    old.publish_stored("different.a", "y").await?;
    import_message(new, "different", 4, "different.a").await?;
    for options in [&["--keep-open"][..], &[]] {
        let errors = migrate_err(&origin, &target, options)?;
        for error in [
            "message 2 is missing",
            "message 4 has another payload",
            "2 of 3 streams",
        ] {
            assert!(errors.contains(error), "{errors}");
        }
    }
    let refusal = new.put("missing.a", &[], "early").await?;
    assert_eq!(refusal["error"]["description"], "stream is being migrated");
    assert_eq!(
        get_message(new, "intact", 4).await?,
        get_message(old, "intact", 4).await?
    );
    new.call_ok("STREAM.MSG.DELETE.intact", &json!({"seq": 2}))
        .await?;
    let errors = migrate_err(&origin, &target, &["--stream=intact"])?;
    assert!(errors.contains("message 2 is missing"), "{errors}");
    Ok(())
}
