//! Creates the streams and buckets of a run.

use std::time::Instant;

use anyhow::{Result, ensure};
use serde_json::json;

use super::{JetStreamBenchmark, Limits, STREAM_NAME, Work, stream_subject};
use crate::jetstream::api::Api;
use crate::report::StreamCreationStats;
use crate::units::saturating_nanos;

impl JetStreamBenchmark {
    pub(super) fn create_streams(
        &self,
        api: &mut Api,
        streams: usize,
        limits: Limits,
    ) -> Result<StreamCreationStats> {
        ensure!(streams > 0, "at least one stream is required");
        let create = |at: usize, name: String, subject: String| {
            let is_limited = at + limits.unlimited < streams;
            let max_age = limits.max_age.filter(|_| is_limited).map_or(0, saturating_nanos);
            let max_bytes = limits
                .max_bytes
                .filter(|_| is_limited)
                .map_or(-1, |bytes| bytes as i64);
            let config = json!({
                "name": name, "subjects": [subject], "storage": self.storage(), "retention": "limits",
                "discard": "old", "max_age": max_age, "max_msgs": -1, "max_bytes": max_bytes,
                "num_replicas": self.replicas,
            });
            (format!("$JS.API.STREAM.CREATE.{name}"), config)
        };
        let requests = match streams {
            1 => vec![create(0, STREAM_NAME.to_owned(), self.single_stream_subject())],
            _ => (0..streams)
                .map(|at| create(at, format!("{STREAM_NAME}{at}"), stream_subject(at)))
                .collect(),
        };
        let started = Instant::now();
        let put_off = api.request_all(&requests)?;
        Ok(StreamCreationStats {
            put_off,
            created: streams as u64,
            create_seconds: started.elapsed().as_secs_f64(),
        })
    }

    /// The subject filter of the stream, in a single-stream run.
    fn single_stream_subject(&self) -> String {
        match self.work {
            Work::Publish { subjects: 2.., .. } => format!("{STREAM_NAME}.*"),
            _ => STREAM_NAME.to_owned(),
        }
    }

    pub(super) fn create_bucket(&self, api: &mut Api) -> Result<()> {
        let name = format!("KV_{STREAM_NAME}");
        let config = json!({
            "name": name, "subjects": [format!("$KV.{STREAM_NAME}.>")], "storage": self.storage(),
            "retention": "limits", "discard": "new", "max_msgs_per_subject": 1, "max_age": 0, "max_msgs": -1,
            "max_bytes": -1, "num_replicas": self.replicas, "allow_rollup_hdrs": true, "deny_delete": true,
            "allow_direct": true, "duplicate_window": 120_000_000_000_u64,
        });
        api.request(&format!("$JS.API.STREAM.CREATE.{name}"), &config)?;
        Ok(())
    }

    fn storage(&self) -> &'static str {
        if self.in_memory { "memory" } else { "file" }
    }
}
