//! SeaweedFS as one process, on loopback ports that survive a restart.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::{ACCESS_KEY_ID, BUCKET, SECRET_ACCESS_KEY};
use crate::cluster::free_ports;
use crate::http::Client;
use crate::protocols::retry;
use crate::server::{Launch, Server, Signal, WAIT_TIMEOUT};

/// Environment variable with the path of the program `weed`.
const PROGRAM_VARIABLE: &str = "SEAWEEDFS";

pub struct SeaweedFs {
    server: Server,
    s3: Service,
    _others: [Service; 3],
}

/// One of the servers in the process.
struct Service {
    name: &'static str,
    address: SocketAddr,
    grpc_port: u16,
}

impl Service {
    fn on_free_ports(name: &'static str) -> Result<Self> {
        let ports = free_ports(2)?;
        Ok(Self {
            name,
            address: (Ipv4Addr::LOCALHOST, ports[0]).into(),
            grpc_port: ports[1],
        })
    }

    fn arguments(&self) -> [String; 2] {
        [
            format!("-{}.port={}", self.name, self.address.port()),
            format!("-{}.port.grpc={}", self.name, self.grpc_port),
        ]
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        // No flag moves this socket, and a killed process leaves it behind.
        let socket = format!("/tmp/seaweedfs-{}-grpc-{}.sock", self.name, self.grpc_port);
        drop(std::fs::remove_file(socket));
    }
}

impl SeaweedFs {
    /// Starts the server with an empty bucket.
    ///
    /// # Errors
    /// SeaweedFS is not installed, or fails to start.
    pub fn start() -> Result<Self> {
        let program = std::env::var_os(PROGRAM_VARIABLE)
            .with_context(|| format!("{PROGRAM_VARIABLE} names no program: run `make test-tier`"))?;
        let s3 = Service::on_free_ports("s3")?;
        let filer = Service::on_free_ports("filer")?;
        let master = Service::on_free_ports("master")?;
        let volume = Service::on_free_ports("volume")?;
        let launch = Launch::program(Path::new(&program), "Start Seaweed S3 API Server")?
            .args(["-logtostderr=true", "server", "-ip=127.0.0.1", "-dir=."])
            .args(["-s3", "-s3.config=s3.json", "-s3.port.iceberg=0"])
            .args(["-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock"])
            .args([
                "-master.telemetry=false",
                "-master.volumeSizeLimitMB=1024",
                "-volume.max=256",
            ])
            .args(
                [&s3, &filer, &master, &volume]
                    .into_iter()
                    .flat_map(Service::arguments),
            );
        let identities = json!({"identities": [{
            "name": "test",
            "credentials": [{"accessKey": ACCESS_KEY_ID, "secretKey": SECRET_ACCESS_KEY}],
            "actions": ["Admin", "Read", "Write", "List"],
        }]});
        std::fs::write(launch.dir().join("s3.json"), identities.to_string())?;
        let server = launch.start()?;
        // A bucket is a directory of the filer, whose API needs no signature.
        let client = Client::new(filer.address);
        retry(WAIT_TIMEOUT, || {
            client.send("POST", &format!("/buckets/{BUCKET}/"), b"")?.ok()
        })?;
        Ok(Self {
            server,
            s3,
            _others: [filer, master, volume],
        })
    }

    /// Returns the section `tiered_storage` of a broker that uses this server.
    #[must_use]
    pub fn settings(&self) -> Value {
        super::settings(self.s3.address)
    }

    /// # Errors
    /// The process does not exit.
    pub fn kill(&mut self) -> Result<()> {
        self.server.signal(Signal::KILL)?;
        self.server.await_exit().map(drop)
    }

    /// Starts the killed server with its data. It serves reads on return, and writes about 20 s later, once its master is elected.
    ///
    /// # Errors
    /// The process fails to start.
    pub fn start_again(&mut self) -> Result<()> {
        self.server.start_again()?;
        self.server.await_ready()
    }
}
