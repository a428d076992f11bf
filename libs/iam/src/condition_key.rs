//! The condition keys of S3 and the global ones (Service Authorization Reference, "Condition keys for Amazon S3"; IAM
//! User Guide, "AWS global condition context keys").
//!
//! Condition keys are typed and never share a map with the request's headers, so a header cannot spoof a value such as
//! the source address. A condition on an unknown key is never ignored, because that would grant the access that it
//! restricts.

use crate::policy::PolicyError;

/// A property of a request that conditions and policy variables can refer to.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum ConditionKey {
    /// `aws:SourceIp`: the remote address of the connection.
    SourceIp,
    /// `aws:SecureTransport`: `true` if the connection uses TLS.
    SecureTransport,
    /// `s3:TlsVersion`: the TLS version, such as `1.3`.
    TlsVersion,
    /// `aws:CurrentTime` and `aws:EpochTime`: the time in seconds since the Unix epoch.
    Time,
    /// `aws:TokenIssueTime`: the start of the STS session, in seconds since the Unix epoch.
    TokenIssueTime,
    /// `aws:RequestedRegion`: the S3 gateway's region.
    Region,
    /// `aws:UserAgent`.
    UserAgent,
    /// `aws:Referer`.
    Referer,
    /// `aws:username` and `aws:userid`: the user's name, without its tenant.
    UserName,
    /// `aws:PrincipalAccount`: the user's tenant, or else the user's name.
    PrincipalAccount,
    /// `aws:PrincipalArn`.
    PrincipalArn,
    /// `aws:PrincipalType`: `Account` or `Anonymous`.
    PrincipalType,
    /// `aws:ResourceAccount` and `s3:ResourceAccount`: the bucket's tenant, or else its owner.
    ResourceAccount,
    /// `s3:prefix`: the prefix of a listing. In a lookup of an object that does not exist, this is the object's key.
    Prefix,
    /// `s3:delimiter`.
    Delimiter,
    /// `s3:max-keys`.
    MaxKeys,
    /// `s3:VersionId`.
    VersionId,
    /// `s3:authType`: `REST-HEADER`, `REST-QUERY-STRING` or `POST`.
    AuthType,
    /// `s3:signatureversion`: `AWS4-HMAC-SHA256` or `AWS`.
    SignatureVersion,
    /// `s3:signatureAge`: the age of the signature in milliseconds.
    SignatureAge,
    /// `s3:locationconstraint`.
    LocationConstraint,
    /// `s3:ObjectCreationOperation`: `true` if a write creates an object, and `false` if it only starts a multipart
    /// upload or adds a part.
    ObjectCreation,
    /// `s3:object-lock-remaining-retention-days`: see [`remaining_retention_days`].
    RetentionDays,
    /// `s3:x-amz-…`, `s3:object-lock-…` and `s3:if-…`: the value of the named request header.
    Header(&'static str),
    /// `s3:ExistingObjectTag/NAME`: the value of a tag on the existing object.
    ExistingTag(String),
    /// `s3:RequestObjectTag/NAME`: the value of a tag that the request sets on an object.
    RequestTag(String),
    /// `s3:RequestObjectTagKeys`: the names of all tags that the request sets on an object.
    RequestTagNames,
    /// `aws:RequestTag/NAME`: the value of a tag on the bucket that the request creates.
    NewBucketTag(String),
    /// `aws:TagKeys`: the names of all tags on the bucket that the request creates.
    NewBucketTagNames,
    /// A key that AWS would not give to any request of this server either, such as those for VPCs, organizations, MFA,
    /// access points and calls by AWS services.
    AlwaysAbsent(String),
    /// A key to which AWS can give a value in a request of this server, but O3 cannot. A new policy is refused if the
    /// absence of the key would grant access.
    Unavailable(String),
    /// `aws:ViaAWSService`: whether S3 uses an SSE-KMS key for the requester.
    ViaService,
    /// `aws:PrincipalIsAWSService` and similar keys: always `false`.
    AlwaysFalse,
}

/// The headers that describe a new object. Only the first request of a multipart upload has them.
const NEW_OBJECT_HEADERS: [&str; 14] = [
    "x-amz-acl",
    "x-amz-grant-full-control",
    "x-amz-grant-read",
    "x-amz-grant-read-acp",
    "x-amz-grant-write",
    "x-amz-grant-write-acp",
    "x-amz-object-lock-legal-hold",
    "x-amz-object-lock-mode",
    "x-amz-object-lock-retain-until-date",
    "x-amz-server-side-encryption",
    "x-amz-server-side-encryption-aws-kms-key-id",
    "x-amz-server-side-encryption-customer-algorithm",
    "x-amz-storage-class",
    "x-amz-website-redirect-location",
];

/// The other headers that have a condition key.
const OTHER_HEADERS: [&str; 8] = [
    "if-match",
    "if-none-match",
    "x-amz-bucket-namespace",
    "x-amz-content-sha256",
    "x-amz-copy-source",
    "x-amz-metadata-directive",
    "x-amz-object-annotation-directive",
    "x-amz-object-ownership",
];

const ALWAYS_ABSENT_KEYS: &str = "\
    aws:AssumedRoot aws:CalledVia aws:CalledViaAWSMCP aws:CalledViaFirst aws:CalledViaLast aws:ChatbotSourceArn \
    aws:Ec2InstanceSourcePrivateIPv4 aws:Ec2InstanceSourceVpc aws:MultiFactorAuthAge aws:MultiFactorAuthPresent \
    aws:PrincipalOrgID aws:PrincipalOrgPaths aws:PrincipalServiceName aws:PrincipalServiceNamesList \
    aws:ResourceOrgID aws:ResourceOrgPaths aws:SignInSessionArn aws:SourceAccount aws:SourceArn aws:SourceOrgID \
    aws:SourceOrgPaths aws:SourceOwner aws:SourceVpc aws:SourceVpcArn aws:SourceVpce aws:ViaCustomerDomain \
    aws:VpceAccount aws:VpceOrgID aws:VpceOrgPaths aws:VpcSourceIp codebuild:BuildArn codebuild:ProjectArn \
    ec2:RoleDelivery ec2:SourceInstanceArn glue:CredentialIssuingService glue:RoleAssumedBy identitystore:UserId \
    lambda:SourceFunctionArn s3:AccessGrantScope s3:AccessGrantsInstanceArn s3:AccessGrantsLocationScope \
    s3:AccessPointNetworkOrigin s3:annotation-prefix s3:DataAccessPointAccount s3:DataAccessPointArn \
    s3:deliverySourceArn s3:destinationRegion s3:ExistingJobOperation s3:ExistingJobPriority \
    s3:InventoryAccessibleOptionalFields s3:isReplicationPauseRequest s3:JobSuspendedCause s3:logType \
    s3:max-annotation-results s3:object-lock-event-hold s3:object-lock-event-hold-duration-days \
    s3:RequestJobOperation s3:RequestJobPriority s3:resourceArnBeingAuthorized s3:x-amz-object-if-match \
    ssm:SourceInstanceArn";

/// Returns the value of `s3:object-lock-remaining-retention-days`. A partial day counts as a day, so that no retention
/// exceeds a policy's maximum.
pub fn remaining_retention_days(until_ms: u64, now_ms: u64) -> u64 {
    until_ms.saturating_sub(now_ms).div_ceil(86_400_000)
}

impl ConditionKey {
    /// Parses the name of a condition key. The name is case-insensitive, except for tag names.
    ///
    /// # Errors
    /// Fails if the key is unknown.
    pub(crate) fn parse(name: &str) -> Result<Self, PolicyError> {
        if let Some((key, tag)) = name.split_once('/') {
            match &*key.to_ascii_lowercase() {
                "s3:existingobjecttag" => return Ok(Self::ExistingTag(tag.to_owned())),
                "s3:requestobjecttag" => return Ok(Self::RequestTag(tag.to_owned())),
                "aws:requesttag" => return Ok(Self::NewBucketTag(tag.to_owned())),
                "s3:accesspointtag" => return Ok(Self::AlwaysAbsent(name.to_owned())),
                // A caller chooses its own session tags, and `s3:PutBucketTagging` is no permission to grant access.
                "aws:principaltag" | "aws:resourcetag" | "s3:buckettag" => return Ok(Self::Unavailable(name.into())),
                _ => {}
            }
        }
        let lower = name.to_ascii_lowercase();
        if let Some(key) = lower.strip_prefix("s3:") {
            let key = key.replacen("object-lock-", "x-amz-object-lock-", 1);
            if let Some(header) = NEW_OBJECT_HEADERS.into_iter().chain(OTHER_HEADERS).find(|header| *header == key) {
                return Ok(Self::Header(header));
            }
        }
        Ok(match &*lower {
            "aws:sourceip" => Self::SourceIp,
            "aws:securetransport" => Self::SecureTransport,
            "s3:tlsversion" => Self::TlsVersion,
            "aws:currenttime" | "aws:epochtime" => Self::Time,
            "aws:tokenissuetime" => Self::TokenIssueTime,
            "aws:requestedregion" => Self::Region,
            "aws:useragent" => Self::UserAgent,
            "aws:referer" => Self::Referer,
            "aws:username" | "aws:userid" => Self::UserName,
            "aws:principalaccount" => Self::PrincipalAccount,
            "aws:principalarn" => Self::PrincipalArn,
            "aws:principaltype" => Self::PrincipalType,
            "aws:resourceaccount" | "s3:resourceaccount" => Self::ResourceAccount,
            "s3:prefix" => Self::Prefix,
            "s3:delimiter" => Self::Delimiter,
            "s3:max-keys" => Self::MaxKeys,
            "s3:versionid" => Self::VersionId,
            "s3:authtype" => Self::AuthType,
            "s3:signatureversion" => Self::SignatureVersion,
            "s3:signatureage" => Self::SignatureAge,
            "s3:locationconstraint" => Self::LocationConstraint,
            "s3:objectcreationoperation" => Self::ObjectCreation,
            "s3:object-lock-remaining-retention-days" => Self::RetentionDays,
            "s3:requestobjecttagkeys" => Self::RequestTagNames,
            "aws:tagkeys" => Self::NewBucketTagNames,
            "aws:federatedprovider" | "aws:sourceidentity" => Self::Unavailable(name.to_owned()),
            "aws:viaawsservice" => Self::ViaService,
            "aws:principalisawsservice" | "aws:viaawsmcpservice" | "aws:ismcpserviceaction" => Self::AlwaysFalse,
            _ if ALWAYS_ABSENT_KEYS.split(' ').any(|key| key.eq_ignore_ascii_case(name)) => Self::AlwaysAbsent(lower),
            _ => return Err(PolicyError::new(format!("unknown condition key `{name}`"))),
        })
    }

    /// Returns whether the key is a property of the object that a request creates.
    pub fn describes_new_object(&self) -> bool {
        match self {
            Self::Header(name) => NEW_OBJECT_HEADERS.contains(name),
            key => matches!(key, Self::RetentionDays | Self::RequestTag(_) | Self::RequestTagNames),
        }
    }
}
