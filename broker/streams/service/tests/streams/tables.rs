//! Key-value state on a stream.

use std::collections::BTreeMap;

use mainstem_record::Origin;
use mainstem_streams::Error;
use mainstem_streams::table::{Schema, WriteCondition};

use crate::common::{ACCOUNT, Harness};

const SCHEMA: Schema = Schema {
    stream: "T",
    origin: Origin::KAFKA,
    remote: None,
};

#[tokio::test]
async fn writes_are_conditional_and_watched() {
    let harness = Harness::new().await;
    harness
        .create_stream("T", |config| config.max_msgs_per_subject = 1)
        .await;
    let table = SCHEMA.table(&harness.streams, ACCOUNT);
    let mut watch = SCHEMA.watch(&harness.streams, ACCOUNT, 0).unwrap();
    assert_eq!(watch.next(10).await, Ok(vec![]));
    assert_eq!(
        table
            .compare_and_set("T.a", b"", b"1", WriteCondition::Row(0))
            .await,
        Ok(1)
    );
    assert_eq!(watch.next(10).await.unwrap()[0].payload, "1");
    for (key, stale) in [("T.a", WriteCondition::Row(0)), ("T.b", WriteCondition::Table(0))] {
        assert_eq!(
            table.compare_and_set(key, b"", b"2", stale).await,
            Err(Error::WrongLastSequence { last: 1 })
        );
    }
    assert_eq!(
        table
            .compare_and_set("T.a", b"", b"2", WriteCondition::Row(1))
            .await,
        Ok(2)
    );
    assert_eq!(table.remove(1).await, Ok(false));
    assert_eq!(table.get("T.a").await.unwrap().unwrap().payload, "2");
    assert_eq!(table.purge("T.*").await, Ok(1));
    assert_eq!(table.get("T.a").await, Ok(None));
    assert_eq!((watch.next(10).await, watch.position()), (Ok(vec![]), 3));
    harness.stop().await;
}

#[tokio::test]
async fn a_scan_finds_a_row_that_is_replaced_meanwhile() {
    let harness = Harness::new().await;
    harness
        .create_stream("T", |config| config.max_msgs_per_subject = 1)
        .await;
    let table = SCHEMA.table(&harness.streams, ACCOUNT);
    let put = async |key: u32| {
        table
            .compare_and_set(&format!("T.{key}"), b"", b"old", WriteCondition::Row(0))
            .await
    };
    let versions = futures_util::future::try_join_all((0..600).map(put))
        .await
        .unwrap();
    let mut scan = table.scan(None);
    let mut rows = BTreeMap::new();
    while let Some(row) = scan.next().await.unwrap() {
        if rows.is_empty() {
            table
                .compare_and_set("T.400", b"", b"new", WriteCondition::Row(versions[400]))
                .await
                .unwrap();
        }
        rows.insert(row.subject, row.payload);
    }
    assert_eq!(rows.len(), 600);
    assert_eq!(rows[&b"T.400"[..]], "new");
    harness.stop().await;
}
