//! The wire messages of all roles, generated from this crate's `.proto` files.
//!
//! Wire types stay at the service boundary. [`convert`] validates them and converts them to domain types
//! (`ozone_common`) on arrival, so that other code never sees an ID of the wrong length or an unknown enum value.

#![allow(missing_docs, reason = "generated code; the .proto files carry the documentation")]

pub mod checksum;
pub mod convert;
mod envelope;
pub mod inode;
pub mod lifecycle;
pub mod restore;
pub mod schedule;
pub mod site;
pub mod space;

/// The encoded `FileDescriptorSet` of all `.proto` files, with their comments.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// Implements `Debug` without any fields, for messages that contain secrets.
macro_rules! redacted_debug {
    ($($message:ident),*) => {$(
        impl std::fmt::Debug for $message {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.debug_struct(stringify!($message)).finish_non_exhaustive()
            }
        }
    )*};
}

/// Types that several roles share.
pub mod common {
    pub mod v1 {
        tonic::include_proto!("ozone.common.v1");
    }
}

/// RPC sessions: numbered calls on one gRPC stream.
pub mod rpc {
    pub mod v1 {
        tonic::include_proto!("ozone.rpc.v1");
    }
}

/// The protocol between the members of a Raft group.
pub mod consensus {
    pub mod v1 {
        tonic::include_proto!("ozone.consensus.v1");
        redacted_debug!(CheckpointReply);

        impl GroupCommand {
            /// The command that changes nothing. Like every other, it returns the state of the group.
            pub const DESCRIBE: Self = Self { command: Some(group_command::Command::Describe(Empty {})) };
        }
    }
}

/// The OM's operations.
pub mod om {
    pub mod v1 {
        tonic::include_proto!("ozone.om.v1");
        redacted_debug!(LoginSession, PasswordLogin, PutAccessKey, Remote, Segment, VerifyLogin);

        /// The latest release's layout version of the OM's rows, which the OM keeps writing until an admin finalizes
        /// the upgrade. It serves no earlier one.
        pub const LAYOUT_FLOOR: u32 = 4;
    }
}

/// The SCM's operations and the datanode heartbeat protocol.
pub mod scm {
    pub mod v1 {
        tonic::include_proto!("ozone.scm.v1");
        redacted_debug!(AuthoritySeed, CreatedJoinToken, JoinHostRequest, JoinRequest, KeyVersion);
    }
}

/// Headers of the framed block transport.
pub mod datanode {
    pub mod v1 {
        tonic::include_proto!("ozone.datanode.v1");
    }
}
