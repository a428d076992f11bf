//! Compiles the `.proto` files with `protox`, so that building does not require `protoc`.

const FILES: &[&str] = &[
    "common/v1/common.proto",
    "consensus/v1/consensus.proto",
    "consensus/v1/checkpoint.proto",
    "om/v1/om.proto",
    "om/v1/bucket.proto",
    "om/v1/grant.proto",
    "om/v1/hold.proto",
    "om/v1/key.proto",
    "om/v1/file.proto",
    "om/v1/fsck.proto",
    "om/v1/snapshot.proto",
    "om/v1/acl.proto",
    "om/v1/delegation.proto",
    "om/v1/identity.proto",
    "om/v1/setting.proto",
    "scm/v1/scm.proto",
    "scm/v1/label.proto",
    "scm/v1/nodes.proto",
    "scm/v1/rollback.proto",
    "scm/v1/security.proto",
    "scm/v1/status.proto",
    "datanode/v1/data.proto",
    "rpc/v1/session.proto",
];

/// The messages that contain secrets. `lib.rs` implements `Debug` for them without their fields.
const SECRET_MESSAGES: &[&str] = &[
    ".ozone.consensus.v1.CheckpointReply",
    ".ozone.scm.v1.AuthoritySeed",
    ".ozone.scm.v1.CreatedJoinToken",
    ".ozone.om.v1.PutAccessKey",
    ".ozone.om.v1.Segment",
    ".ozone.scm.v1.JoinHostRequest",
    ".ozone.scm.v1.JoinRequest",
    ".ozone.scm.v1.KeyVersion",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    for file in FILES {
        println!("cargo::rerun-if-changed={file}");
    }
    // Use relative paths: Cargo runs this script in the package's directory, which may have moved since the script was
    // compiled.
    let descriptors = protox::compile(FILES, ["."])?;
    tonic_prost_build::configure().bytes(".").skip_debug(SECRET_MESSAGES).compile_fds(descriptors)?;
    Ok(())
}
