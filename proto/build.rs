//! Compiles the `.proto` files with `protox`, so that building does not require `protoc`.

use prost::Message;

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
    "om/v1/schedule.proto",
    "om/v1/ranger.proto",
    "om/v1/restore.proto",
    "om/v1/acl.proto",
    "om/v1/delegation.proto",
    "om/v1/identity.proto",
    "om/v1/service.proto",
    "om/v1/setting.proto",
    "om/v1/share.proto",
    "om/v1/site.proto",
    "om/v1/cluster_pair.proto",
    "om/v1/usage.proto",
    "om/v1/work.proto",
    "scm/v1/scm.proto",
    "scm/v1/audit.proto",
    "scm/v1/backups.proto",
    "scm/v1/hosts.proto",
    "scm/v1/label.proto",
    "scm/v1/nodes.proto",
    "scm/v1/rollback.proto",
    "scm/v1/security.proto",
    "scm/v1/service.proto",
    "scm/v1/settings.proto",
    "scm/v1/status.proto",
    "scm/v1/tolerance.proto",
    "datanode/v1/data.proto",
    "rpc/v1/session.proto",
];

/// The messages that contain secrets. `lib.rs` implements `Debug` for them without their fields.
const SECRET_MESSAGES: &[&str] = &[
    ".ozone.consensus.v1.CheckpointReply",
    ".ozone.scm.v1.AuthoritySeed",
    ".ozone.scm.v1.CreatedJoinToken",
    ".ozone.om.v1.LoginSession",
    ".ozone.om.v1.PasswordLogin",
    ".ozone.om.v1.PutAccessKey",
    ".ozone.om.v1.Remote",
    ".ozone.om.v1.Segment",
    ".ozone.om.v1.VerifyLogin",
    ".ozone.scm.v1.JoinHostRequest",
    ".ozone.scm.v1.JoinRequest",
    ".ozone.scm.v1.KeyVersion",
];

#[expect(clippy::disallowed_methods, reason = "a build script writes no user data")]
fn main() -> Result<(), Box<dyn std::error::Error>> {
    for file in FILES {
        println!("cargo::rerun-if-changed={file}");
    }
    // Use relative paths: Cargo runs this script in the package's directory, which may have moved since the script was
    // compiled.
    let mut descriptors = protox::compile(FILES, ["."])?;

    // Reflection serves the comments. The positions of all other elements would double the size.
    let mut reflected = descriptors.clone();
    for info in reflected.file.iter_mut().filter_map(|file| file.source_code_info.as_mut()) {
        info.location.retain(|location| location.leading_comments.is_some() || location.trailing_comments.is_some());
    }
    let path = std::path::Path::new(&std::env::var("OUT_DIR")?).join("descriptors.bin");
    std::fs::write(path, reflected.encode_to_vec())?;

    // `ozone_rpc::typed` serves the typed services from their descriptors, so they need no generated code.
    descriptors.file.retain(|file| !file.name().ends_with("/service.proto"));
    // Unboxed, these rare messages would enlarge all others.
    let builder = tonic_prost_build::configure()
        .boxed(".ozone.om.v1.OmRequest.op.apply_mirror")
        .boxed(".ozone.om.v1.CommitKey.shared")
        .boxed(".ozone.om.v1.CommitPart.shared")
        .boxed(".ozone.om.v1.SyncFile.shared")
        .boxed(".ozone.om.v1.VerifySite.own")
        .boxed(".ozone.om.v1.SiteVerified.found")
        .boxed(".ozone.om.v1.MirrorReply.access")
        .boxed(".ozone.om.v1.MirrorReply.upload")
        .boxed(".ozone.om.v1.MirrorReply.cluster")
        .boxed(".ozone.om.v1.MirrorReply.found")
        .boxed(".ozone.om.v1.MirrorReply.pair");
    builder.bytes(".").skip_debug(SECRET_MESSAGES).compile_fds(descriptors)?;
    Ok(())
}
