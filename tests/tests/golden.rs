//! Replays transcripts recorded from nats-server against the broker in nats-server mode, and compares the responses.
//!
//! `GOLDEN=text` replays only the scenarios whose `file: name` contains `text`. To record the transcripts again, run `cargo run
//! --release -p mainstem-tests --bin golden -- record --server PATH`.

use mainstem_tests::binaries;
use mainstem_tests::golden::library::TranscriptLibrary;
use mainstem_tests::golden::replay::{ReplayTarget, replay};

/// Scenarios in which the broker deliberately differs from nats-server, each with the reason.
const DEVIATIONS: &[(&str, &str)] = &[
    (
        "hpub-leading-zeros-are-kept",
        "sizes are delivered in canonical form",
    ),
    (
        "pub-size-with-leading-zeros",
        "sizes are delivered in canonical form",
    ),
    (
        "pub-size-nine-digits-of-zeros",
        "sizes are delivered in canonical form",
    ),
    (
        "permissions-subscribe-not-allowed",
        "`w.*` allowed does not allow `w.>`, which reaches further",
    ),
    (
        "permissions-narrowed-group-member-passes-it-on",
        "a message that a group's chosen worker passes on may come after the next PONG",
    ),
    (
        "permissions-narrowed-to-nobody-means-no-responders",
        "the 503 of a message that another worker narrowed away may come after the next PONG",
    ),
];

#[test]
fn broker_matches_nats_server_transcripts() -> anyhow::Result<()> {
    let filter = std::env::var("GOLDEN").unwrap_or_default();
    let mut library = TranscriptLibrary::load(&TranscriptLibrary::default_dir(), &filter)?;
    library.exclude(|name| DEVIATIONS.iter().any(|(deviation, _)| name == *deviation));
    let report = replay(&library, &binaries::broker()?, ReplayTarget::Broker);
    println!("{report}");
    assert!(report.is_clean(), "see the differences above");
    Ok(())
}
