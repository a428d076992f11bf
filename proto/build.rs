//! Compiles the .proto files with `protox`, so that no `protoc` need be installed.

const FILES: &[&str] = &[
    "common/v1/common.proto",
    "consensus/v1/consensus.proto",
    "om/v1/om.proto",
    "om/v1/acl.proto",
    "om/v1/delegation.proto",
    "om/v1/identity.proto",
    "om/v1/setting.proto",
    "scm/v1/scm.proto",
    "scm/v1/rollback.proto",
    "datanode/v1/data.proto",
    "rpc/v1/session.proto",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    for file in FILES {
        println!("cargo::rerun-if-changed={file}");
    }
    // Cargo runs it in the package's folder, which need not be the one that it was compiled in.
    let descriptors = protox::compile(FILES, ["."])?;
    tonic_prost_build::configure().bytes(".").compile_fds(descriptors)?;
    Ok(())
}
