//! Accounts whose streams are disabled.

use mainstem_streams::{AccountLimits, Error, FrontId, GetMessage, PublishBatch};

use crate::common::{ACCOUNT, Harness};

#[tokio::test]
async fn a_disabled_account_stores_nothing_and_keeps_its_data() {
    let harness = Harness::new().await;
    let streams = &harness.streams;
    let config = harness.try_create_stream("S", |_| {}).await.unwrap().config;
    harness.publish("S", "S.a", "x").await.unwrap();
    let stream = streams.find(ACCOUNT, "S").unwrap();
    let on = AccountLimits::default();
    let off = AccountLimits { enabled: false, ..on };
    for (default, named) in [(on, vec![(ACCOUNT.into(), off)]), (off, vec![])] {
        streams.set_account_limits(default, &named);
        assert_eq!(streams.is_enabled("other"), default.enabled);
        let refused = Some(Error::AccountDisabled);
        assert_eq!(harness.try_create_stream("T", |_| {}).await.err(), refused);
        assert_eq!(streams.get_or_create(ACCOUNT, &config).await.err(), refused);
        assert_eq!(
            PublishBatch::for_front(FrontId::NATS).to(&stream, 1, 1).err(),
            refused
        );
        streams
            .reads()
            .get_message(ACCOUNT, "S", GetMessage::Seq(1))
            .await
            .unwrap();
    }
    streams.set_account_limits(off, &[(ACCOUNT.into(), on)]);
    assert_eq!(harness.publish("S", "S.a", "x").await.unwrap().seq, 2);
    harness.stop().await;
}
