//! S3 servers for the tests of tiered storage: [`MemoryBucket`], which injects faults, and [`SeaweedFs`], a real one.

mod memory;
mod s3;
mod seaweedfs;

use std::net::SocketAddr;

use serde_json::{Value, json};

pub use self::memory::{Fault, MemoryBucket};
pub use self::seaweedfs::SeaweedFs;

const BUCKET: &str = "tier";
const ACCESS_KEY_ID: &str = "test";
const SECRET_ACCESS_KEY: &str = "test-secret";

/// Returns the section `tiered_storage` for a server. Its static keys keep the broker from looking for credentials elsewhere.
fn settings(address: SocketAddr) -> Value {
    json!({
        "bucket": BUCKET,
        "endpoint": format!("http://{address}"),
        "access_key_id": ACCESS_KEY_ID,
        "secret_access_key": SECRET_ACCESS_KEY,
    })
}
