//! The names and descriptions that HDFS has for O3's kinds of disk and erasure codes.

use ozone_client::fs::Inode;
use ozone_client::proto::om::v1::StoragePolicy;
use ozone_common::replication::Replication;
use ozone_common::scheme::{Code, Scheme};

use super::Call;
use crate::error::{Exception, HdfsError, HdfsResult};
use crate::hadoop::{
    BlockStoragePolicy, EcPoliciesResponse, EcPolicy, EcSchema, GetStoragePoliciesResponse, Src, StorageTypes, Void,
};

/// Values of `storage_types`.
pub(crate) const DISK: u32 = 1;
pub(crate) const SSD: u32 = 2;
const ARCHIVE: u32 = 3;
const STORAGE_POLICIES: [StoragePolicy; 3] = [StoragePolicy::Cold, StoragePolicy::Hot, StoragePolicy::AllSsd];
/// The `state` of an erasure coding policy that can be used.
const ENABLED: u32 = 2;
/// The first ID of the erasure coding policies that HDFS does not predefine.
const USER_DEFINED: u32 = 64;

/// Returns HDFS's definition of a policy.
pub(super) fn storage_policy(policy: StoragePolicy) -> BlockStoragePolicy {
    let (policy, name, kinds) = match policy {
        StoragePolicy::Unspecified | StoragePolicy::Hot => {
            (StoragePolicy::Hot, "HOT", [Some(DISK), None, Some(ARCHIVE)])
        }
        StoragePolicy::Cold => (policy, "COLD", [Some(ARCHIVE), None, None]),
        StoragePolicy::AllSsd => (policy, "ALL_SSD", [Some(SSD), Some(DISK), Some(DISK)]),
    };
    let [preferred, at_creation, at_repair] = kinds.map(|kind| StorageTypes { storage_types: Vec::from_iter(kind) });
    BlockStoragePolicy {
        policy_id: policy as u32,
        name: name.into(),
        creation_policy: preferred,
        creation_fallback_policy: Some(at_creation),
        replication_fallback_policy: Some(at_repair),
    }
}

pub(super) fn parse_storage_policy(name: &str) -> HdfsResult<StoragePolicy> {
    STORAGE_POLICIES.into_iter().find(|policy| storage_policy(*policy).name.eq_ignore_ascii_case(name)).ok_or_else(
        || {
            let text = format!("Cannot find a block policy with the name {name}: use HOT, COLD or ALL_SSD");
            HdfsError::new(Exception::HadoopIllegalArgument, text)
        },
    )
}

pub async fn storage_policies(_: &Call, _: Void) -> HdfsResult<GetStoragePoliciesResponse> {
    Ok(GetStoragePoliciesResponse { policies: STORAGE_POLICIES.map(storage_policy).into() })
}

pub(super) fn ec_policy(scheme: Scheme) -> EcPolicy {
    let code = scheme.code();
    let cell_kib = scheme.cell_size() >> 10;
    let (codec, predefined) = match code {
        Code::Rs6_3 => ("rs", 1),
        Code::Rs3_2 => ("rs", 2),
        Code::Xor2_1 => ("xor", 4),
        Code::Rs10_4 => ("rs", 5),
    };
    EcPolicy {
        name: format!("{}-{cell_kib}k", code.to_string().to_ascii_uppercase()),
        schema: EcSchema {
            codec_name: codec.into(),
            data_units: code.data() as u32,
            parity_units: code.parity() as u32,
        },
        cell_size: scheme.cell_size() as u32,
        id: if cell_kib == 1024 { predefined } else { USER_DEFINED + u32::from(scheme.number()) },
        state: ENABLED,
    }
}

/// Converts the name of an erasure coding policy to the OM's.
pub(super) fn parse_ec_policy(name: &str) -> HdfsResult<String> {
    match name.parse::<Scheme>() {
        Ok(scheme) => Ok(format!("EC/{scheme}")),
        Err(_) if name.eq_ignore_ascii_case("replication") => Ok(Replication::THREE.to_string()),
        Err(error) => Err(HdfsError::new(Exception::HadoopIllegalArgument, error.message)),
    }
}

/// Returns the scheme with which a file is stored, or that was chosen for a directory.
pub(super) fn scheme_of(inode: &Inode) -> Option<Scheme> {
    inode.kept.or_else(|| inode.storage.erasure_coding.parse().ok())?.scheme()
}

pub async fn ec_policies(_: &Call, _: Void) -> HdfsResult<EcPoliciesResponse> {
    Ok(EcPoliciesResponse { ec_policies: Scheme::all().map(ec_policy).collect() })
}

/// Checks that the named policy exists, because all policies are always enabled.
pub async fn enable_ec_policy(_: &Call, name: Src) -> HdfsResult<Void> {
    parse_ec_policy(&name.src).map(|_| Void {})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_listed_policies_are_accepted() {
        for scheme in Scheme::all() {
            let parsed: Replication = parse_ec_policy(&ec_policy(scheme).name).unwrap().parse().unwrap();
            assert_eq!(parsed.scheme(), Some(scheme));
        }
        assert_eq!(parse_ec_policy("replication").unwrap(), "RATIS/THREE");
        assert!(parse_ec_policy("RS-LEGACY-6-3-1024k").unwrap_err().message.contains("RS-LEGACY"));
        assert_eq!(parse_storage_policy("all_ssd"), Ok(StoragePolicy::AllSsd));
        assert!(parse_storage_policy("WARM").unwrap_err().message.contains("WARM"));
    }
}
