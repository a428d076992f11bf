//! Compiles Hadoop's protobuf messages with `protox`, so that the build does not need `protoc`.

const FILE: &str = "proto/hadoop.proto";

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed={FILE}");
    tonic_prost_build::configure().bytes(".").compile_fds(protox::compile([FILE], ["."])?)?;
    Ok(())
}
