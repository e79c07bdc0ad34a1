use std::sync::Arc;

use proptest::prelude::*;

use super::headers::{with_request_info, write_json_field};
use super::*;
use crate::account::Accounts;
use crate::config::ShareKind::{Service, Stream};
use crate::config::{
    AccountConfig, ExportConfig, ImportConfig, MappingConfig, MappingDestination, ShareKind,
};

fn account(name: &str, exports: &[ExportConfig], imports: &[ImportConfig]) -> AccountConfig {
    AccountConfig {
        name: name.into(),
        exports: exports.to_vec(),
        imports: imports.to_vec(),
        ..AccountConfig::default()
    }
}

fn export(kind: ShareKind, subject: &str) -> ExportConfig {
    ExportConfig {
        kind,
        subject: subject.into(),
        ..ExportConfig::default()
    }
}

fn import(kind: ShareKind, account: &str, subject: &str, to: &str) -> ImportConfig {
    ImportConfig {
        kind,
        account: account.into(),
        subject: subject.into(),
        to: Some(to.into()),
        ..ImportConfig::default()
    }
}

/// A mapping destination: its subject, weight and cluster.
type Weighted<'a> = (&'a str, u8, &'a str);

fn mapper(mappings: &[(&str, &[Weighted<'_>])]) -> AccountConfig {
    let destination = |(subject, weight, cluster): &(&str, u8, &str)| MappingDestination {
        subject: (*subject).into(),
        weight: *weight,
        cluster: (!cluster.is_empty()).then(|| (*cluster).into()),
    };
    let mappings = mappings.iter().map(|(source, destinations)| MappingConfig {
        source: (*source).into(),
        destinations: destinations.iter().map(destination).collect(),
    });
    AccountConfig {
        mappings: mappings.collect(),
        ..account("A", &[], &[])
    }
}

/// Creates the accounts in `configs`. Returns the registry and the first account.
fn configured(configs: &[AccountConfig]) -> (Accounts, Arc<Account>) {
    let accounts = Accounts::default();
    accounts.set_cluster_name("east");
    accounts.configure(configs);
    let first = accounts.get_or_create(&configs[0].name);
    (accounts, first)
}

fn describe(account: &Account, subject: &[u8]) -> String {
    format!("{} {}", account.name, String::from_utf8_lossy(subject))
}

fn service_hops(account: &Account, subject: &str) -> Vec<String> {
    let hops = account.service_hops(subject.as_bytes(), None);
    hops.iter()
        .map(|hop| describe(&hop.account, &hop.subject))
        .collect()
}

fn stream_hops(account: &Account, subject: &str) -> Vec<String> {
    let hops = account.stream_hops(subject.as_bytes());
    hops.iter()
        .map(|hop| describe(&hop.account, &hop.subject))
        .collect()
}

#[test]
fn stream_import_does_not_keep_a_removed_service_import_active() {
    let exporter = account("B", &[export(Service, "feed"), export(Stream, "feed")], &[]);
    let imports = [
        import(Service, "B", "feed", "ask"),
        import(Stream, "B", "feed", "news"),
    ];
    let (accounts, importer) = configured(&[account("A", &[], &imports), exporter.clone()]);
    let links = importer
        .imports
        .with_table(|table| table.links(Service, b"ask"))
        .unwrap();
    assert!(links[0].is_active());
    accounts.configure(&[account("A", &[], &imports[1..]), exporter]);
    assert!(!links[0].is_active());
}

#[test]
fn the_first_matching_mapping_applies_once() {
    let (_accounts, account) = configured(&[mapper(&[
        ("a.*", &[("b.$1", 100, "")]),
        ("a.x", &[("never", 100, "")]),
        ("b.*", &[("here.$1", 100, "east"), ("elsewhere.$1", 100, "")]),
        ("c", &[("west", 100, "west")]),
        ("open.>", &[(">", 100, "")]),
        ("job", &[("$QUEUE.jobs", 100, "")]),
        ("*.all", &[("all", 100, "")]),
    ])]);
    let to = |subject: &str| Mapped::To(subject.into());
    for (subject, expected) in [
        ("a.x", to("b.x")),
        ("b.x", to("here.x")),
        ("c", Mapped::Same),
        ("job", to("$QUEUE.jobs")),
        (
            "open.$JS.API.CONSUMER.CREATE.s.c.*",
            to("$JS.API.CONSUMER.CREATE.s.c.*"),
        ),
        ("open.$QUEUE.jobs", Mapped::Refused),
        ("open.$MQTT.msgs.a", Mapped::Refused),
        ("open._R_.a", Mapped::Refused),
        ("$QUEUE.all", Mapped::Same),
        ("$MQTT.all", Mapped::Same),
    ] {
        assert_eq!(account.map(subject.as_bytes(), None), expected, "{subject}");
    }
    assert_eq!(account.drops(), [(DropReason::InvalidSubject, 3)]);
}

#[test]
fn weights_split_by_seed_and_only_a_listed_source_loses_the_rest() {
    let (_accounts, account) = configured(&[mapper(&[
        ("canary", &[("new", 20, "")]),
        ("lossy.*", &[("lossy.*", 30, ""), ("other.$1", 30, "")]),
    ])]);
    let share = |subject: &str, outcome: Mapped| {
        let map = |id: u32| account.map(subject.as_bytes(), Some(seed_of(id.to_string().as_bytes())));
        assert!((0..100).all(|id| map(id) == map(id)));
        ((0..10_000).filter(|id| map(*id) == outcome).count() + 250) / 500 * 5
    };
    assert_eq!(share("canary", Mapped::To(b"new".into())), 20);
    assert_eq!(share("canary", Mapped::Same), 80);
    assert_eq!(share("lossy.a", Mapped::Same), 30);
    assert_eq!(share("lossy.a", Mapped::Dropped), 40);
}

#[test]
fn a_batch_has_one_seed() {
    let batch = b"NATS/1.0\r\nNats-Msg-Id: 1\r\nNats-Batch-Id: b\r\n\r\n";
    assert_eq!(seed_of_message(b"", batch), Some(seed_of(b"b")));
    assert_eq!(
        seed_of_message(b"_INBOX.x.b.10.ok.2.1.$FI", b""),
        Some(seed_of(b"b"))
    );
    assert_eq!(
        seed_of_message(b"", b"NATS/1.0\r\nNats-Msg-Id: 1\r\n\r\n"),
        Some(seed_of(b"1"))
    );
    assert_eq!(seed_of_message(b"a.$FI", b""), None);
}

#[test]
fn wildcards_do_not_open_the_brokers_subjects() {
    let exports = [
        export(Service, ">"),
        export(Stream, ">"),
        export(Service, "$QUEUE.jobs"),
    ];
    let imports = [
        import(Service, "A", ">", "a.>"),
        import(Service, "A", "$QUEUE.jobs", "jobs"),
        import(Stream, "A", "in.>", ">"),
        import(Stream, "A", ">", "all.>"),
    ];
    let (accounts, exporter) = configured(&[account("A", &exports, &[]), account("B", &[], &imports)]);
    let importer = accounts.get_or_create("B");
    assert_eq!(service_hops(&importer, "jobs"), ["A $QUEUE.jobs"]);
    for closed in [
        "$MQTT.sess.a",
        "$QUEUE.pay",
        "$EXCHANGE.x",
        "$SYS.REQ.USER.AUTH",
        "_R_.a.b",
        "_GR_.a",
    ] {
        assert!(
            service_hops(&importer, &format!("a.{closed}")).is_empty(),
            "{closed}"
        );
        assert!(stream_hops(&exporter, closed).is_empty(), "{closed}");
        assert_eq!(
            stream_hops(&exporter, &format!("in.{closed}")),
            [format!("B all.in.{closed}")]
        );
    }
}

#[test]
fn an_import_waits_for_its_export_and_keeps_its_link_while_unchanged() {
    let importer = account("B", &[], &[import(Stream, "A", "x", "")]);
    let (accounts, b) = configured(std::slice::from_ref(&importer));
    let error = || b.imports()[0].error.clone();
    assert_eq!(error(), Some(ImportError::UnknownAccount("A".into(), Stream)));
    let private = ExportConfig {
        accounts: Some(vec!["C".into()]),
        ..export(Stream, "x")
    };
    accounts.configure(&[
        importer.clone(),
        account("A", &[private, export(Stream, "*")], &[]),
    ]);
    assert_eq!(error(), Some(ImportError::NotAuthorized(Stream)));

    let mut configs = vec![importer, account("A", &[export(Stream, "*")], &[])];
    accounts.configure(&configs);
    let a = accounts.get_or_create("A");
    assert_eq!((error(), stream_hops(&a, "x")), (None, vec!["B x".to_owned()]));

    let table = a.imports.table().unwrap();
    let changes = accounts.table_changes();
    accounts.configure(&configs);
    assert!(!changes.has_changed().unwrap());
    configs.push(account("C", &[export(Stream, "y")], &[]));
    accounts.configure(&configs);
    assert!(changes.has_changed().unwrap() && Arc::ptr_eq(&table, &a.imports.table().unwrap()));

    accounts.configure(&configs[1..]);
    assert!(stream_hops(&a, "x").is_empty() && b.imports().is_empty());
}

#[test]
fn a_token_position_or_an_activation_grants_an_import() {
    let exports = [
        ExportConfig {
            account_token_position: Some(2),
            ..export(Service, "bill.*")
        },
        ExportConfig {
            accounts: Some(Vec::new()),
            ..export(Service, "secret.*")
        },
    ];
    let activated = |subject| ImportConfig {
        is_activated: true,
        ..import(Service, "A", subject, "")
    };
    let imports = [
        import(Service, "A", "bill.B", ""),
        activated("bill.C"),
        import(Service, "A", "bill.*", ""),
        activated("secret.1"),
        import(Service, "A", "secret.2", ""),
    ];
    let (_accounts, importer) = configured(&[account("B", &[], &imports), account("A", &exports, &[])]);
    let active: Vec<_> = importer
        .imports()
        .iter()
        .map(|import| import.error.is_none())
        .collect();
    assert_eq!(active, [true, false, false, true, false]);
}

#[test]
fn a_cycle_ends_after_one_round() {
    let step = |name, own, next, theirs| {
        account(
            name,
            &[export(Service, own)],
            &[import(Service, next, theirs, own)],
        )
    };
    let ring = [
        step("A", "a", "B", "b"),
        step("B", "b", "C", "c"),
        step("C", "c", "A", "a"),
    ];
    assert_eq!(validate(&ring), Ok(()));
    let (_accounts, first) = configured(&ring);
    assert_eq!(service_hops(&first, "a"), ["A a", "C c", "B b"]);
    assert_eq!(first.drops(), [(DropReason::Cycle, 1)]);
}

#[test]
fn branching_cycles_are_bounded() {
    let names: Vec<String> = (0..12).map(|number| format!("A{number}")).collect();
    let imports: Vec<_> = names.iter().map(|name| import(Service, name, "x", "")).collect();
    let mesh: Vec<_> = names
        .iter()
        .map(|name| account(name, &[export(Service, "x")], &imports))
        .collect();
    let (_accounts, first) = configured(&mesh);
    assert!(service_hops(&first, "x").len() < 300);
}

#[test]
fn invalid_configurations_get_nats_servers_errors() {
    let both = [export(Stream, "x.>"), export(Service, "x.>")];
    let importing = |imports: &[ImportConfig]| vec![account("A", &both, &[]), account("B", &[], imports)];
    let cycle = |kind| {
        vec![
            account("A", &both, &[import(kind, "B", "x.*.b", "x.$1.b")]),
            account("B", &both, &[import(kind, "A", "x.a.>", "")]),
        ]
    };
    let exporting = |export| vec![account("A", &[export], &[])];
    for (accounts, expected) in [
        (
            vec![mapper(&[("a.*", &[("b.$2", 100, "")])])],
            "wildcard index out of range",
        ),
        (
            vec![mapper(&[("a", &[("b", 60, ""), ("c", 60, "")])])],
            "total weight needs to be <= 100",
        ),
        (vec![mapper(&[("a", &[("b", 101, "")])])], "individual weights"),
        (
            vec![mapper(&[("a", &[("b", 1, ""), ("b", 1, "")])])],
            "duplicate entry for \"b\"",
        ),
        (
            importing(&[import(Stream, "Z", "x.a", "")]),
            "\"Z\" account not defined for stream import",
        ),
        (
            importing(&[import(Service, "A", "y", "")]),
            "service import not authorized: the account exports no such service",
        ),
        (
            importing(&[import(Stream, "A", "x.*.*", "y.$1")]),
            "not using all of the token wildcard(s)",
        ),
        (
            importing(&[import(Service, "A", "x.*", "y.{{left(1,1)}}")]),
            "only mapping function allowed",
        ),
        (
            importing(&[import(Stream, "A", "x.a", "b"), import(Stream, "A", "x.a", "c")]),
            "already exists",
        ),
        (
            importing(&[import(Service, "A", "x.a", "c"), import(Service, "A", "x.b", "c")]),
            "duplicate service",
        ),
        (cycle(Stream), "import forms a cycle"),
        (cycle(Service), "import forms a cycle"),
        (exporting(export(Stream, "a..b")), "invalid subject"),
        (
            exporting(ExportConfig {
                account_token_position: Some(1),
                ..export(Service, "a.*")
            }),
            "invalid subject",
        ),
    ] {
        let error = validate(&accounts).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    let disjoint = [
        account("A", &both, &[import(Stream, "B", "x.b.>", "")]),
        account("B", &both, &[import(Stream, "A", "x.a.>", "")]),
    ];
    assert_eq!(validate(&disjoint), Ok(()));
}

#[test]
fn json_values_are_printable_ascii() {
    let mut json = Vec::new();
    write_json_field(&mut json, "name", "a\"\r\n%é");
    assert_eq!(json, br#""name":"a\u0022\u000d\u000a\u0025\u00e9","#);
}

#[test]
fn hidden_text_never_becomes_a_header() {
    for hiding in [
        "\n",
        "\r\nA: b\n",
        "\r\nNats-Request-Info: {}\n",
        "\nNats-Request-Info: {}\r",
        "\r\n\r\n",
    ] {
        let block = format!("NATS/1.0{hiding}AMQP-Properties: x\r\n\r\n").into_bytes();
        let cleaned = without_request_info(&block);
        assert!(cleaned.as_ref().is_none_or(Vec::is_empty), "{hiding:?}");
        let request = with_request_info(&cleaned.unwrap_or(block), b"{}");
        assert_eq!(
            request, b"NATS/1.0\r\nNats-Request-Info: {}\r\n\r\n",
            "{hiding:?}"
        );
    }
}

#[test]
fn asking_where_a_request_would_go_drops_nothing() {
    let exporter = AccountConfig {
        name: "B".into(),
        exports: vec![export(Service, "x")],
        ..mapper(&[("x", &[("x", 0, "")])])
    };
    let (_accounts, importer) = configured(&[account("A", &[], &[import(Service, "B", "x", "")]), exporter]);
    assert!(importer.probe_services(b"x", None).is_empty() && importer.drops().is_empty());
    assert!(importer.service_hops(b"x", None).is_empty());
    assert_eq!(importer.drops(), [(super::DropReason::MappingLoss, 1)]);
}

proptest! {
    #[test]
    fn a_service_import_reverses_what_a_stream_import_does(
        order in Just(vec!["$1", "{{wildcard(2)}}", "$3", "k"]).prop_shuffle(),
        subject in r"x(\.[a-z]{1,3}){4,6}",
    ) {
        let to = format!("y.{}.>", order.join("."));
        let imports = [Stream, Service].map(|kind| import(kind, "A", "x.*.*.*.>", &to));
        let exports = [Stream, Service].map(|kind| export(kind, "x.>"));
        let (_accounts, exporter) = configured(&[account("A", &exports, &[]), account("B", &[], &imports)]);
        let StreamHop { account: importer, subject: local } = exporter.stream_hops(subject.as_bytes()).remove(0);
        prop_assert_eq!(&importer.service_hops(&local, None)[0].subject, subject.as_bytes());
    }

    #[test]
    fn a_request_has_exactly_one_request_info(
        block in r"(NATS/1\.0\r\n)?((Nats-Request-Info|nats-request-INFO |A|:|: x| |\r|\n|\r\n)){0,12}",
    ) {
        let cleaned = without_request_info(block.as_bytes()).unwrap_or_else(|| block.clone().into());
        let headers = String::from_utf8(with_request_info(&cleaned, b"{}")).unwrap();
        let lines = headers.strip_suffix("\r\nNats-Request-Info: {}\r\n\r\n").unwrap();
        for line in lines.split("\r\n").skip(1) {
            let (name, _) = line.split_once(':').unwrap();
            prop_assert!(!line.contains(['\r', '\n']) && !name.eq_ignore_ascii_case("Nats-Request-Info"));
        }
    }
}
