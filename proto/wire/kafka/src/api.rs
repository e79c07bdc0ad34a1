//! The supported Kafka APIs and their version ranges.

/// A request type and its supported versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Api {
    pub key: i16,
    pub name: &'static str,
    /// The lowest version advertised to clients.
    pub min_version: i16,
    pub max_version: i16,
    /// The first version with the flexible encoding (compact lengths and tagged fields).
    first_flexible_version: i16,
}

impl Api {
    const fn new(
        key: i16,
        name: &'static str,
        (min_version, max_version): (i16, i16),
        flexible: i16,
    ) -> Self {
        Self {
            key,
            name,
            min_version,
            max_version,
            first_flexible_version: flexible,
        }
    }

    /// Looks up a supported API by its key.
    pub fn from_key(key: i16) -> Option<&'static Self> {
        APIS.iter().find(|api| api.key == key)
    }

    pub fn supports(&self, version: i16) -> bool {
        (self.min_version..=self.max_version).contains(&version)
    }

    pub fn is_flexible(&self, version: i16) -> bool {
        version >= self.first_flexible_version
    }
}

macro_rules! apis {
    ($($name:ident: $key:literal $text:literal $first:literal..=$last:literal flexible $flexible:literal;)*) => {
        impl Api {
            $(pub const $name: Self = Self::new($key, $text, ($first, $last), $flexible);)*
        }

        /// All supported APIs.
        pub const APIS: &[Api] = &[$(Api::$name),*];
    };
}

// Produce and Fetch stop before the versions that identify topics by ID. Produce versions 0 to 2 are advertised only because
// librdkafka otherwise disables compression; such requests are refused.
apis! {
    PRODUCE: 0 "Produce" 0..=12 flexible 9;
    FETCH: 1 "Fetch" 4..=12 flexible 12;
    LIST_OFFSETS: 2 "ListOffsets" 1..=8 flexible 6;
    METADATA: 3 "Metadata" 0..=12 flexible 9;
    OFFSET_COMMIT: 8 "OffsetCommit" 2..=9 flexible 8;
    OFFSET_FETCH: 9 "OffsetFetch" 1..=9 flexible 6;
    FIND_COORDINATOR: 10 "FindCoordinator" 0..=4 flexible 3;
    JOIN_GROUP: 11 "JoinGroup" 0..=9 flexible 6;
    HEARTBEAT: 12 "Heartbeat" 0..=4 flexible 4;
    LEAVE_GROUP: 13 "LeaveGroup" 0..=5 flexible 4;
    SYNC_GROUP: 14 "SyncGroup" 0..=5 flexible 4;
    DESCRIBE_GROUPS: 15 "DescribeGroups" 0..=5 flexible 5;
    LIST_GROUPS: 16 "ListGroups" 0..=5 flexible 3;
    SASL_HANDSHAKE: 17 "SaslHandshake" 0..=1 flexible 99;
    API_VERSIONS: 18 "ApiVersions" 0..=4 flexible 3;
    CREATE_TOPICS: 19 "CreateTopics" 2..=7 flexible 5;
    DELETE_TOPICS: 20 "DeleteTopics" 1..=6 flexible 4;
    DELETE_RECORDS: 21 "DeleteRecords" 0..=2 flexible 2;
    INIT_PRODUCER_ID: 22 "InitProducerId" 0..=5 flexible 2;
    OFFSET_FOR_LEADER_EPOCH: 23 "OffsetForLeaderEpoch" 2..=4 flexible 4;
    ADD_PARTITIONS_TO_TXN: 24 "AddPartitionsToTxn" 0..=3 flexible 3;
    ADD_OFFSETS_TO_TXN: 25 "AddOffsetsToTxn" 0..=4 flexible 3;
    END_TXN: 26 "EndTxn" 0..=5 flexible 3;
    WRITE_TXN_MARKERS: 27 "WriteTxnMarkers" 1..=1 flexible 1;
    TXN_OFFSET_COMMIT: 28 "TxnOffsetCommit" 0..=5 flexible 3;
    DESCRIBE_ACLS: 29 "DescribeAcls" 1..=3 flexible 2;
    CREATE_ACLS: 30 "CreateAcls" 1..=3 flexible 2;
    DELETE_ACLS: 31 "DeleteAcls" 1..=3 flexible 2;
    DESCRIBE_CONFIGS: 32 "DescribeConfigs" 1..=4 flexible 4;
    ALTER_CONFIGS: 33 "AlterConfigs" 0..=2 flexible 2;
    DESCRIBE_LOG_DIRS: 35 "DescribeLogDirs" 1..=4 flexible 2;
    SASL_AUTHENTICATE: 36 "SaslAuthenticate" 0..=2 flexible 2;
    CREATE_PARTITIONS: 37 "CreatePartitions" 0..=3 flexible 2;
    DELETE_GROUPS: 42 "DeleteGroups" 0..=2 flexible 2;
    ELECT_LEADERS: 43 "ElectLeaders" 0..=2 flexible 2;
    INCREMENTAL_ALTER_CONFIGS: 44 "IncrementalAlterConfigs" 0..=1 flexible 1;
    ALTER_PARTITION_REASSIGNMENTS: 45 "AlterPartitionReassignments" 0..=0 flexible 0;
    LIST_PARTITION_REASSIGNMENTS: 46 "ListPartitionReassignments" 0..=0 flexible 0;
    OFFSET_DELETE: 47 "OffsetDelete" 0..=0 flexible 99;
    DESCRIBE_CLIENT_QUOTAS: 48 "DescribeClientQuotas" 0..=1 flexible 1;
    ALTER_CLIENT_QUOTAS: 49 "AlterClientQuotas" 0..=1 flexible 1;
    DESCRIBE_USER_SCRAM_CREDENTIALS: 50 "DescribeUserScramCredentials" 0..=0 flexible 0;
    ALTER_USER_SCRAM_CREDENTIALS: 51 "AlterUserScramCredentials" 0..=0 flexible 0;
    DESCRIBE_QUORUM: 55 "DescribeQuorum" 0..=1 flexible 0;
    DESCRIBE_CLUSTER: 60 "DescribeCluster" 0..=0 flexible 0;
    DESCRIBE_PRODUCERS: 61 "DescribeProducers" 0..=0 flexible 0;
    DESCRIBE_TRANSACTIONS: 65 "DescribeTransactions" 0..=0 flexible 0;
    LIST_TRANSACTIONS: 66 "ListTransactions" 0..=1 flexible 0;
    CONSUMER_GROUP_HEARTBEAT: 68 "ConsumerGroupHeartbeat" 0..=1 flexible 0;
    CONSUMER_GROUP_DESCRIBE: 69 "ConsumerGroupDescribe" 0..=1 flexible 0;
    LIST_CONFIG_RESOURCES: 74 "ListConfigResources" 1..=1 flexible 0;
    DESCRIBE_TOPIC_PARTITIONS: 75 "DescribeTopicPartitions" 0..=0 flexible 0;
    SHARE_GROUP_HEARTBEAT: 76 "ShareGroupHeartbeat" 1..=1 flexible 0;
    SHARE_GROUP_DESCRIBE: 77 "ShareGroupDescribe" 1..=1 flexible 0;
    SHARE_FETCH: 78 "ShareFetch" 1..=2 flexible 0;
    SHARE_ACKNOWLEDGE: 79 "ShareAcknowledge" 1..=2 flexible 0;
    DESCRIBE_SHARE_GROUP_OFFSETS: 90 "DescribeShareGroupOffsets" 0..=1 flexible 0;
    ALTER_SHARE_GROUP_OFFSETS: 91 "AlterShareGroupOffsets" 0..=0 flexible 0;
    DELETE_SHARE_GROUP_OFFSETS: 92 "DeleteShareGroupOffsets" 0..=0 flexible 0;
}
