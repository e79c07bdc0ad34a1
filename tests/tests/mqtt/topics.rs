//! Topic names and filter matching. A leading wildcard does not match topics that start with `$`, so the tests use `$end` as an
//! end marker.

use anyhow::{Result, ensure};
use mainstem_tests::mqtt::{Broker, Login, Publish, Wire};

/// Topic names that have a special meaning in other protocols, or that brokers are known to mishandle.
const UNUSUAL_TOPICS: [&str; 19] = [
    " ",
    "a b",
    "a/b",
    "a.b",
    "a.b/c",
    "a/b.c",
    ".",
    "..",
    "./.",
    "*",
    "a/*/b",
    ">",
    "a/>",
    "/",
    "//",
    "a//b",
    "/a",
    "a/",
    "\u{FEFF}ä€🦀",
];

async fn publish_all(publisher: &mut Wire, topics: &[&str]) -> Result<()> {
    for topic in topics.iter().chain(&["$end"]) {
        publisher.publish(&Publish::new(topic, topic)).await?;
    }
    Ok(())
}

/// Publishes to `topics`, and checks that each filter receives exactly the topics listed with it.
async fn check_filter_matches(topics: &[&str], filters: &[(&str, &[&str])]) -> Result<()> {
    let broker = Broker::start()?;
    let mut subscribers = Vec::new();
    for (number, (filter, _)) in filters.iter().enumerate() {
        let login = Login::v5(&format!("s{number}"));
        let mut subscriber = login.connect(broker.address()?).await?;
        for filter in [filter, "$end"] {
            ensure!(subscriber.subscribe(filter, 0).await? == 0, "{filter:?}");
        }
        subscribers.push(subscriber);
    }
    let mut publisher = Login::v5("p").connect(broker.address()?).await?;
    publish_all(&mut publisher, topics).await?;
    for (subscriber, (filter, wanted)) in subscribers.iter_mut().zip(filters) {
        let mut got = Vec::new();
        loop {
            let message = subscriber.message().await?;
            ensure!(message.payload_text() == message.topic, "{message:?}");
            if message.topic == "$end" {
                break;
            }
            got.push(message.topic);
        }
        assert_eq!(got, *wanted, "{filter:?}");
    }
    Ok(())
}

#[tokio::test]
async fn wildcards_match_levels() -> Result<()> {
    let topics = ["a", "a/b", "a/b/c", "a//c", "/a", "a/", "/", "b/b", "$a/b", "ab"];
    let filters: [(&str, &[&str]); 12] = [
        ("#", &["a", "a/b", "a/b/c", "a//c", "/a", "a/", "/", "b/b", "ab"]),
        ("+", &["a", "ab"]),
        ("a/#", &["a", "a/b", "a/b/c", "a//c", "a/"]),
        ("a/+", &["a/b", "a/"]),
        ("+/+", &["a/b", "/a", "a/", "/", "b/b"]),
        ("/+", &["/a", "/"]),
        ("+/b", &["a/b", "b/b"]),
        ("a/+/c", &["a/b/c", "a//c"]),
        ("+/b/#", &["a/b", "a/b/c", "b/b"]),
        ("$a/#", &["$a/b"]),
        ("$a/+", &["$a/b"]),
        ("a/b", &["a/b"]),
    ];
    check_filter_matches(&topics, &filters).await
}

#[tokio::test]
async fn unusual_topic_names_are_preserved() -> Result<()> {
    let own: Vec<[&str; 1]> = UNUSUAL_TOPICS.iter().map(|topic| [*topic]).collect();
    let mut filters: Vec<(&str, &[&str])> = own.iter().map(|own| (own[0], &own[..])).collect();
    filters.push(("#", &UNUSUAL_TOPICS));
    check_filter_matches(&UNUSUAL_TOPICS, &filters).await
}

#[tokio::test]
async fn control_characters_are_legal() -> Result<()> {
    let topics = ["a\tb", "a\r\nb", "\u{1}/\u{7F}"];
    check_filter_matches(&topics, &[("#", &topics), ("a\tb", &["a\tb"])]).await
}

#[tokio::test]
async fn a_name_may_have_65535_bytes() -> Result<()> {
    let longest = "x".repeat(65_535);
    check_filter_matches(&[&longest], &[("+", &[&longest]), (&longest, &[&longest])]).await
}

#[tokio::test]
async fn a_name_may_have_2048_levels() -> Result<()> {
    let deepest = ["x"; 2048].join("/");
    let filter = ["+"; 2048].join("/");
    let wanted: &[&str] = &[&deepest];
    check_filter_matches(wanted, &[("#", wanted), (&filter, wanted), (&deepest, wanted)]).await
}

#[tokio::test]
async fn unusual_topic_names_are_preserved_in_sessions_and_retained_messages() -> Result<()> {
    let broker = Broker::start()?;
    let login = Login::v5("s").persistent();
    let mut session = login.connect(broker.address()?).await?;
    session.subscribe("#", 1).await?;
    session.disconnect().await?;
    let mut publisher = Login::v5("p").connect(broker.address()?).await?;
    for topic in UNUSUAL_TOPICS {
        publisher
            .publish(&Publish::new(topic, "x").qos(1).retained())
            .await?;
    }
    let mut session = login.connect(broker.address()?).await?;
    let mut late = Login::v5("late").connect(broker.address()?).await?;
    late.subscribe("#", 1).await?;
    let mut retained = Vec::new();
    for topic in UNUSUAL_TOPICS {
        assert_eq!(session.receive_and_ack().await?.topic, topic);
        retained.push(late.receive_and_ack().await?.topic);
    }
    retained.sort();
    let mut wanted = UNUSUAL_TOPICS;
    wanted.sort_unstable();
    assert_eq!(retained, wanted);
    Ok(())
}
