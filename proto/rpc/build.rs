//! Compiles the schemas with protox, so that a build needs no `protoc`.

const SCHEMAS: &[&str] = &[
    "backup.proto",
    "clock.proto",
    "cluster.proto",
    "directory.proto",
    "drain.proto",
    "http.proto",
    "maintenance.proto",
    "management.proto",
    "rebuild.proto",
    "registry.proto",
    "sources.proto",
    "topics.proto",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    for schema in SCHEMAS {
        println!("cargo::rerun-if-changed=../{schema}");
    }
    tonic_prost_build::configure()
        .build_transport(false)
        .bytes(".")
        .codec_path("crate::codec::Codec")
        .extern_path(".mainstem.cluster.v1.Frame", "crate::Frame")
        .compile_fds(protox::compile(SCHEMAS, [".."])?)?;
    Ok(())
}
