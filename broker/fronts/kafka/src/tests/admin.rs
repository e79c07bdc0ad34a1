//! Metadata, and the administration of topics.

use mainstem_core::config::AuthConfig;
use wire_kafka::Api;
use wire_kafka::messages::{
    AlterConfigsRequest, AlterConfigsResponse, AlteredConfig, AlteredResource, ConfigResource,
    DescribeAclsRequest, DescribeAclsResponse, DescribeConfigsRequest, DescribeConfigsResponse,
    DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse, IncrementalAlterConfigsRequest,
    NewConfig, NewPartition, NewTopic, SetConfig, SetResource,
};

use super::client::{Client, new_topic};
use super::fixture::Fixture;
use crate::config::KafkaConfig;

const TOPIC: i8 = 2;
const BROKER: i8 = 4;

async fn setting(client: &mut Client, kind: i8, key: &str) -> String {
    let name = if kind == TOPIC { "orders" } else { "" };
    let request = DescribeConfigsRequest {
        resources: vec![ConfigResource {
            kind,
            name: name.to_owned(),
            keys: Some(vec![key.to_owned()]),
        }],
        ..DescribeConfigsRequest::default()
    };
    let response: DescribeConfigsResponse = client.call(Api::DESCRIBE_CONFIGS, 4, &request).await;
    let [config] = &response.results[0].configs[..] else {
        panic!("{response:?}")
    };
    config.value.clone().unwrap()
}

/// Applies an IncrementalAlterConfigs operation to `orders`, and returns the error code.
async fn alter(client: &mut Client, kind: i8, operation: i8, key: &str, value: &str) -> i16 {
    let config = AlteredConfig {
        name: key.to_owned(),
        operation,
        value: Some(value.to_owned()),
    };
    let request = IncrementalAlterConfigsRequest {
        resources: vec![AlteredResource {
            kind,
            name: "orders".to_owned(),
            configs: vec![config],
        }],
        validate_only: false,
    };
    let response: AlterConfigsResponse = client.call(Api::INCREMENTAL_ALTER_CONFIGS, 1, &request).await;
    response.resources[0].error.0
}

#[tokio::test]
async fn an_empty_list_selects_all_topics_only_in_metadata_version_0() {
    let fixture = Fixture::start().await;
    let mut client = fixture.connect().await;
    client.create("orders", 1).await;
    assert_eq!(client.metadata(0, Some(&[]), false).await.topics.len(), 1);
    assert_eq!(client.metadata(1, Some(&[]), false).await.topics.len(), 0);
    assert_eq!(client.metadata(1, None, false).await.topics.len(), 1);
}

#[tokio::test]
async fn metadata_creates_a_topic_only_if_client_and_broker_allow_it() {
    for auto_create in [false, true] {
        let config = KafkaConfig {
            auto_create,
            partitions: 2,
            ..KafkaConfig::default()
        };
        let fixture = Fixture::start_with(config, &AuthConfig::default()).await;
        let mut client = fixture.connect().await;
        for may_create in [false, true] {
            let topic = client
                .metadata(12, Some(&["orders"]), may_create)
                .await
                .topics
                .remove(0);
            let expected = if auto_create && may_create { (0, 2) } else { (3, 0) };
            assert_eq!(
                (topic.error.0, topic.partitions.len()),
                expected,
                "{auto_create} {may_create}"
            );
        }
    }
}

#[tokio::test]
async fn a_user_sees_only_its_topics_and_its_own_operations() {
    let fixture = Fixture::start_with_users().await;
    let mut admin = fixture.log_in("admin").await;
    admin.create("orders", 1).await;
    admin.create("payments", 1).await;
    // READ is 3, WRITE 4, CREATE 5, DESCRIBE 8 and DESCRIBE_CONFIGS 10.
    for (user, operations) in [("reader", &[3_i8, 8, 10][..]), ("writer", &[4, 5, 8, 10])] {
        let mut client = fixture.log_in(user).await;
        let topics = client.metadata(12, None, false).await.topics;
        assert_eq!(topics.len(), 1, "{user}");
        assert_eq!(
            topics[0].operations,
            operations.iter().map(|bit| 1_i32 << bit).sum::<i32>(),
            "{user}"
        );
        assert_eq!(
            client.metadata(12, Some(&["payments"]), false).await.topics[0]
                .error
                .0,
            29
        );

        let any = DescribeAclsRequest {
            kind: 1,
            pattern: 1,
            operation: 1,
            permission: 1,
            ..DescribeAclsRequest::default()
        };
        let response: DescribeAclsResponse = client.call(Api::DESCRIBE_ACLS, 3, &any).await;
        let acls = response.resources.iter().flat_map(|resource| &resource.acls);
        assert_eq!(
            acls.map(|acl| acl.operation).collect::<Vec<_>>(),
            operations,
            "{user}"
        );
    }
}

#[tokio::test]
async fn pages_of_any_size_list_each_partition_once() {
    let fixture = Fixture::start().await;
    let mut client = fixture.connect().await;
    for (name, partitions) in [("c", 1), ("a", 2), ("b", 3)] {
        client.create(name, partitions).await;
    }
    for partition_limit in 1..=7 {
        let mut request = DescribeTopicPartitionsRequest {
            partition_limit,
            ..DescribeTopicPartitionsRequest::default()
        };
        let mut listed = Vec::new();
        for _ in 0..6_usize.div_ceil(partition_limit as usize) {
            let page: DescribeTopicPartitionsResponse =
                client.call(Api::DESCRIBE_TOPIC_PARTITIONS, 0, &request).await;
            for topic in page.topics {
                let name = topic.name.unwrap();
                listed.extend(
                    topic
                        .partitions
                        .iter()
                        .map(|entry| format!("{name}{}", entry.partition)),
                );
            }
            request.from = page.next;
        }
        assert_eq!(listed, ["a0", "a1", "b0", "b1", "b2", "c0"], "{partition_limit}");
        assert_eq!(request.from, None, "{partition_limit}");
    }
}

#[tokio::test]
async fn invalid_and_only_validated_topics_are_not_created() {
    let fixture = Fixture::start().await;
    let mut client = fixture.connect().await;
    client.create("orders", 1).await;
    let assignments = vec![NewPartition {
        partition: 0,
        brokers: vec![12_345],
    }];
    let configs = vec![NewConfig {
        name: "retention.ms".to_owned(),
        value: Some("soon".to_owned()),
    }];
    for (topic, error) in [
        (new_topic("a/b", 1), 17),
        (new_topic("orders", 1), 36),
        (new_topic("t", 0), 37),
        (
            NewTopic {
                replicas: 0,
                ..new_topic("t", 1)
            },
            38,
        ),
        (
            NewTopic {
                assignments,
                ..new_topic("t", -1)
            },
            39,
        ),
        (
            NewTopic {
                configs,
                ..new_topic("t", 1)
            },
            40,
        ),
    ] {
        assert_eq!(client.try_create(topic, false).await.error.0, error);
    }
    let validated = client.try_create(new_topic("t", -1), true).await;
    assert_eq!((validated.error.0, validated.partitions), (0, 1));
    assert_eq!(client.metadata(12, None, false).await.topics.len(), 1);
}

#[tokio::test]
async fn incremental_operations_edit_one_setting() {
    let fixture = Fixture::start().await;
    let mut client = fixture.connect().await;
    client.create("orders", 1).await;
    // SET is 0, DELETE 1, APPEND 2 and SUBTRACT 3.
    for (operation, key, value, error, after) in [
        (0, "retention.ms", "60000", 0, "60000"),
        (2, "retention.ms", "1", 40, "60000"),
        (1, "retention.ms", "", 0, "-1"),
        (2, "cleanup.policy", "compact", 0, "compact,delete"),
        (3, "cleanup.policy", "delete", 0, "compact"),
    ] {
        assert_eq!(
            alter(&mut client, TOPIC, operation, key, value).await,
            error,
            "{operation} {key}"
        );
        let found = setting(&mut client, TOPIC, key).await;
        let mut items: Vec<_> = found.split(',').collect();
        items.sort_unstable();
        assert_eq!(items.join(","), after, "{operation} {key}");
    }
    assert_eq!(alter(&mut client, BROKER, 0, "retention.ms", "60000").await, 42);
}

#[tokio::test]
async fn alter_configs_resets_the_settings_that_it_omits() {
    let fixture = Fixture::start().await;
    let mut client = fixture.connect().await;
    client.create("orders", 1).await;
    assert_eq!(alter(&mut client, TOPIC, 0, "retention.ms", "60000").await, 0);
    let config = SetConfig {
        name: "max.message.bytes".to_owned(),
        value: Some("5000".to_owned()),
    };
    let request = AlterConfigsRequest {
        resources: vec![SetResource {
            kind: TOPIC,
            name: "orders".to_owned(),
            configs: vec![config],
        }],
        validate_only: false,
    };
    let response: AlterConfigsResponse = client.call(Api::ALTER_CONFIGS, 2, &request).await;
    assert_eq!(response.resources[0].error.0, 0);
    assert_eq!(setting(&mut client, TOPIC, "max.message.bytes").await, "5000");
    assert_eq!(setting(&mut client, TOPIC, "retention.ms").await, "-1");
}

#[tokio::test]
async fn the_configuration_is_reported_under_kafkas_names() {
    let config = KafkaConfig {
        advertise: Some("[2001:db8::1]:31092".to_owned()),
        partitions: 3,
        retention_ms: 60_000,
        ..KafkaConfig::default()
    };
    let fixture = Fixture::start_with(config, &AuthConfig::default()).await;
    let mut client = fixture.connect().await;
    client.create("orders", 1).await;
    for (kind, key, value) in [
        (BROKER, "advertised.listeners", "PLAINTEXT://[2001:db8::1]:31092"),
        (BROKER, "broker.rack", "zone-a"),
        (BROKER, "num.partitions", "3"),
        (BROKER, "log.retention.ms", "60000"),
        (BROKER, "log.retention.bytes", "-1"),
        (BROKER, "message.max.bytes", "1048588"),
        (TOPIC, "retention.ms", "60000"),
    ] {
        assert_eq!(setting(&mut client, kind, key).await, value, "{key}");
    }
}
