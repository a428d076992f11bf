"""Checks that the gateway sends every output member that botocore's service model defines.

The scenarios below call each implemented operation in states in which all its members apply. The test fails if an
operation was never called, or if a member never appeared and `NOT_APPLICABLE` gives no reason. Each bucket
configuration must also read back exactly as it was written, because Terraform compares the two.
"""

import datetime
import hashlib
import json
import os
import re
from collections.abc import Iterator
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

from s3_checks import REGION, b64, refused, s3, same

# Patterns of `Operation.Member.Member`, and why O3 never sends those members.
NOT_APPLICABLE = {
    "O3 has no billing": ["*.RequestCharged"],
    "only directory buckets have it": ["*.BucketArn", "HeadBucket.BucketLocation*"],
    "O3 does not archive objects": ["*.Restore", "*.RestoreStatus.*", "*.ArchiveStatus"],
    "it needs a second store; see suites/s3_import": ["GetBucketReplication.*", "*.ReplicationStatus"],
    "acceleration returns 501": ["GetBucketAccelerateConfiguration.Status"],
    "these algorithms return 501": ["*.ChecksumMD5", "*.ChecksumSHA512", "*.ChecksumXXHASH*"],
    "event holds return 501": ["*EventHold*"],
    "EventBridge returns 501": ["*.EventBridgeConfiguration"],
    "target grants return 501": ["*.TargetGrants.*"],
    "users have no email address": ["*Acl.Grants.Grantee.EmailAddress"],
    "only other protocols can write such metadata; see the tests of object_meta.rs": ["*.MissingMeta"],
}
ALGORITHMS = ["CRC32", "CRC32C", "CRC64NVME", "SHA1", "SHA256"]
SECRET = os.urandom(32)
CUSTOMER_KEY = {
    "SSECustomerAlgorithm": "AES256",
    "SSECustomerKey": b64(SECRET),
    "SSECustomerKeyMD5": b64(hashlib.md5(SECRET).digest()),
}
KMS = {
    "ServerSideEncryption": "aws:kms",
    "SSEKMSKeyId": "payroll",
    "SSEKMSEncryptionContext": "e30=",
    "BucketKeyEnabled": True,
}
FUTURE = datetime.datetime(2140, 1, 1, tzinfo=datetime.UTC)
TAG = {"Key": "colour", "Value": "blue"}

called: set[str] = set()
seen: set[str] = set()


def implemented_operations() -> set[str]:
    """Reads the manual's table of operations, which a unit test keeps equal to the gateway's routes."""
    page = Path(__file__).parents[2] / "docs/reference/s3-compatibility.md"
    rows = re.findall(r"^\| `(?:GET|HEAD|PUT|POST|DELETE) /[^|]*\| (\w+) \|(.*)$", page.read_text(), re.MULTILINE)
    return {name for name, rest in rows if "501" not in rest}


def defined_members(shape: Any, path: str) -> Iterator[str]:
    if shape.type_name == "list":
        yield from defined_members(shape.member, path)
    elif shape.type_name == "structure" and shape.members:
        for name, member in shape.members.items():
            yield from defined_members(member, f"{path}.{name}")
    else:
        yield path


def present_members(shape: Any, value: Any, path: str) -> Iterator[str]:
    if shape.type_name == "list":
        for item in value:
            yield from present_members(shape.member, item, path)
    elif shape.type_name == "structure" and shape.members:
        for name in shape.members.keys() & value.keys():
            yield from present_members(shape.members[name], value[name], f"{path}.{name}")
    elif shape.type_name == "structure" or value not in (None, "", {}):
        yield path


def record(http_response: Any, parsed: Any, model: Any, **_: Any) -> None:
    if http_response.status_code < 300:
        called.add(model.name)
        if model.output_shape:
            seen.update(present_members(model.output_shape, parsed, model.name))
    elif http_response.headers.get("x-amz-delete-marker") == "true":
        # Reads report a delete marker only in an error, whose headers botocore does not parse.
        seen.add(f"{model.name}.DeleteMarker")
    elif model.name in ("GetBucketReplication", "PutBucketReplication"):
        # They succeed only with a second store.
        called.add(model.name)


def create_bucket(name: str, **arguments: Any) -> dict[str, str]:
    s3.create_bucket(Bucket=name, CreateBucketConfiguration={"LocationConstraint": REGION}, **arguments)
    return {"Bucket": name}


def round_trip(bucket: dict[str, str], setting: str, member: str, value: Any, **headers: str) -> None:
    """Writes a configuration and checks that it reads back unchanged."""
    written = getattr(s3, f"put_{setting}")(**bucket, **{member: value}, **headers)
    read = getattr(s3, f"get_{setting}")(**bucket)
    del read["ResponseMetadata"]
    for name, expected in headers.items():
        same((written[name], read.pop(name)), (expected, expected), name)
    same(read.get(member, read), value, setting)


def lifecycle_rules() -> list[dict[str, Any]]:
    sizes = {"ObjectSizeGreaterThan": 0, "ObjectSizeLessThan": 9}
    filters: list[dict[str, Any]] = [{}, {"Prefix": ""}, {"Prefix": "a"}, {"Tag": TAG}]
    filters += [{name: size} for name, size in sizes.items()]
    conditions: list[dict[str, Any]] = [{"Prefix": "a"}, {"Tags": [TAG]}, {"Prefix": "", "Tags": [TAG]}, sizes]
    conditions.append({"Prefix": "a", "Tags": [TAG, {"Key": "a", "Value": ""}], **sizes})
    filters += [{"And": condition} for condition in conditions]
    rules: list[dict[str, Any]] = [{"Filter": one, "Expiration": {"Days": 1}} for one in filters]
    rules += [
        {"Prefix": "", "Expiration": {"Date": FUTURE}},
        {"Prefix": "a", "Expiration": {"ExpiredObjectDeleteMarker": True}},
        {"Filter": {}, "Expiration": {"ExpiredObjectDeleteMarker": False}},
        {"Filter": {}, "NoncurrentVersionExpiration": {"NoncurrentDays": 1, "NewerNoncurrentVersions": 2}},
        {"Filter": {}, "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 1}},
    ]
    archive = {"StorageClass": "DEEP_ARCHIVE"}
    rules += [{"Filter": {}, "Transitions": [time | archive]} for time in ({"Days": 0}, {"Date": FUTURE})]
    noncurrent = {"NoncurrentDays": 1, "NewerNoncurrentVersions": 2}
    rules.append({"Filter": {}, "NoncurrentVersionTransitions": [noncurrent | archive]})
    return [{"ID": str(number), "Status": "Enabled", **rule} for number, rule in enumerate(rules)]


def bucket_settings() -> None:
    bucket, logs = create_bucket("members-settings"), create_bucket("members-logs")
    for size in ["varies_by_storage_class", "all_storage_classes_128K"]:
        lifecycle = ("bucket_lifecycle_configuration", "LifecycleConfiguration", {"Rules": lifecycle_rules()})
        round_trip(bucket, *lifecycle, TransitionDefaultMinimumObjectSize=size)
    for versioning in [{"Status": "Suspended"}, {"Status": "Enabled", "MFADelete": "Disabled"}]:
        round_trip(bucket, "bucket_versioning", "VersioningConfiguration", versioning)
    for period in ["Days", "Years"]:
        lock = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", period: 1}}}
        round_trip(bucket, "object_lock_configuration", "ObjectLockConfiguration", lock)
    cors = {
        "ID": "pages",
        "AllowedHeaders": ["*"],
        "AllowedMethods": ["PUT", "GET"],
        "AllowedOrigins": ["https://b.example", "https://a.example"],
        "ExposeHeaders": ["ETag"],
        "MaxAgeSeconds": 0,
    }
    round_trip(bucket, "bucket_cors", "CORSConfiguration", {"CORSRules": [cors]})
    kms = {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": "payroll"}
    for rule in [
        {"ApplyServerSideEncryptionByDefault": kms, "BucketKeyEnabled": True},
        {"BlockedEncryptionTypes": {"EncryptionType": ["SSE-C"]}, "BucketKeyEnabled": False},
    ]:
        round_trip(bucket, "bucket_encryption", "ServerSideEncryptionConfiguration", {"Rules": [rule]})
    refused(403, "AccessDenied", "put_object", **bucket, Key="k", **CUSTOMER_KEY)
    refused(403, "AccessDenied", "create_multipart_upload", **bucket, Key="k", **CUSTOMER_KEY)
    assert "ServerSideEncryption" not in s3.put_object(**bucket, Key="k")
    block = {"BlockPublicAcls": True, "IgnorePublicAcls": False, "BlockPublicPolicy": False}
    round_trip(bucket, "public_access_block", "PublicAccessBlockConfiguration", block | {"RestrictPublicBuckets": True})
    ownership = {"Rules": [{"ObjectOwnership": "ObjectWriter"}]}
    round_trip(bucket, "bucket_ownership_controls", "OwnershipControls", ownership)
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject"}
    policy = {"Statement": [statement | {"Resource": "arn:aws:s3:::members-settings/*"}]}
    round_trip(bucket, "bucket_policy", "Policy", json.dumps(policy, indent=1))
    round_trip(bucket, "bucket_tagging", "Tagging", {"TagSet": [TAG]})
    routing = [
        {
            "Condition": {"HttpErrorCodeReturnedEquals": "404", "KeyPrefixEquals": "a"},
            "Redirect": {"HostName": "a.example", "HttpRedirectCode": "302", "Protocol": "https", replace: "b"},
        }
        for replace in ["ReplaceKeyWith", "ReplaceKeyPrefixWith"]
    ]
    for website in [
        {"RedirectAllRequestsTo": {"HostName": "a.example", "Protocol": "https"}},
        {"IndexDocument": {"Suffix": "index"}, "ErrorDocument": {"Key": "error"}, "RoutingRules": routing},
    ]:
        round_trip(bucket, "bucket_website", "WebsiteConfiguration", website)
    for key_format in [{"SimplePrefix": {}}, {"PartitionedPrefix": {"PartitionDateSource": "EventTime"}}]:
        logging = {"TargetBucket": logs["Bucket"], "TargetPrefix": "a", "TargetObjectKeyFormat": key_format}
        round_trip(bucket, "bucket_logging", "BucketLoggingStatus", {"LoggingEnabled": logging})
    round_trip(bucket, "bucket_logging", "BucketLoggingStatus", {})
    notification = {}
    for kind, service in [("Queue", "sqs"), ("Topic", "sns"), ("LambdaFunction", "lambda")]:
        key_filter = {"Key": {"FilterRules": [{"Name": "prefix", "Value": kind}]}}
        target = {f"{kind}Arn": f"arn:aws:{service}:{REGION}:1:hook", "Events": ["s3:ObjectCreated:*"]}
        notification[f"{kind}Configurations"] = [{"Id": kind, "Filter": key_filter, **target}]
    round_trip(bucket, "bucket_notification_configuration", "NotificationConfiguration", notification)

    for read in ["policy_status", "location", "request_payment", "accelerate_configuration"]:
        getattr(s3, f"get_bucket_{read}")(**bucket)
    refused(404, "ReplicationConfigurationNotFoundError", "get_bucket_replication", **bucket)
    rule = {"Status": "Enabled", "Prefix": "", "Destination": {"Bucket": "arn:aws:s3:::copy"}}
    undefined = {"Role": "undefined", "Rules": [rule]}
    refused(400, "InvalidArgument", "put_bucket_replication", **bucket, ReplicationConfiguration=undefined)
    s3.delete_bucket_replication(**bucket)
    for setting in ["lifecycle", "cors", "encryption", "ownership_controls", "policy", "tagging", "website"]:
        getattr(s3, f"delete_bucket_{setting}")(**bucket)
    s3.delete_public_access_block(**bucket)
    s3.put_bucket_acl(**bucket, ACL="public-read")
    s3.get_bucket_acl(**bucket)
    s3.put_object_acl(**bucket, Key="k", ACL="public-read")
    s3.get_object_acl(**bucket, Key="k")
    s3.head_bucket(**bucket)
    s3.list_buckets(Prefix="members-", MaxBuckets=1)

    s3.put_object(**logs, Key="log", Body=b"a", WriteOffsetBytes=0)
    same(s3.put_object(**logs, Key="log", Body=b"b", WriteOffsetBytes=1)["Size"], 2)
    s3.rename_object(**logs, Key="renamed", RenameSource="members-logs/log")
    s3.delete_object(**logs, Key="renamed")
    s3.delete_bucket(**logs)


def read_everything(key: dict[str, Any], **arguments: Any) -> None:
    s3.head_object(**key, ChecksumMode="ENABLED", **arguments)
    # Closing the body unread avoids the client's own verification, which needs an optional package for some CRCs.
    s3.get_object(**key, ChecksumMode="ENABLED", **arguments)["Body"].close()


def writes_and_reads(bucket: dict[str, str]) -> None:
    """Writes an object in each way, with each checksum algorithm and each kind of encryption."""
    source = {**bucket, "Key": "source"}
    s3.put_object(**source, Body=b"data")
    for number, algorithm in enumerate(ALGORITHMS):
        encryption, customer_key = [(KMS, {}), (CUSTOMER_KEY, CUSTOMER_KEY)][number % 2]
        key, member = {**bucket, "Key": f"objects/{algorithm}"}, f"Checksum{algorithm}"
        copied = s3.copy_object(**key, CopySource=source, ChecksumAlgorithm=algorithm, **encryption)
        checksum = {member: copied["CopyObjectResult"][member]}
        s3.put_object(**key, Body=b"data", **checksum, **encryption)
        read_everything(key, **customer_key)

        created = s3.create_multipart_upload(**key, ChecksumAlgorithm=algorithm, StorageClass="GLACIER", **encryption)
        upload = {**key, "UploadId": created["UploadId"]}
        copied = s3.upload_part_copy(**upload, PartNumber=1, CopySource=source, **customer_key)
        part = s3.upload_part(**upload, PartNumber=1, Body=b"data", **checksum, **customer_key)
        listed = s3.list_parts(**upload)
        [pending] = s3.list_multipart_uploads(**bucket, Prefix=key["Key"])["Uploads"]
        same((listed["StorageClass"], pending["StorageClass"]), ("GLACIER", "GLACIER"))
        parts = {"Parts": [{"PartNumber": 1, "ETag": part["ETag"], **checksum}]}
        completed = s3.complete_multipart_upload(**upload, MultipartUpload=parts)
        read_everything(key, PartNumber=1, **customer_key)
        attributes = ["ETag", "Checksum", "ObjectParts", "StorageClass", "ObjectSize"]
        s3.get_object_attributes(**key, ObjectAttributes=attributes, **customer_key)

        # The version ID that the upload announced identifies the object, also after an overwrite.
        version = completed["VersionId"]
        same({response["VersionId"] for response in (created, copied, part, listed, pending)}, {version})
        s3.put_object(**key)
        same(s3.head_object(**key, VersionId=version, **customer_key)["ETag"], completed["ETag"])


def object_metadata(bucket: dict[str, str]) -> None:
    key = {**bucket, "Key": "described"}
    headers = {
        "CacheControl": "max-age=1",
        "ContentDisposition": "inline",
        "ContentEncoding": "identity",
        "ContentLanguage": "fi",
        "ContentType": "text/plain",
        "Expires": FUTURE,
        "Metadata": {"a": "b"},
        "WebsiteRedirectLocation": "/elsewhere",
        "ObjectLockMode": "GOVERNANCE",
        "ObjectLockRetainUntilDate": FUTURE,
        "ObjectLockLegalHoldStatus": "ON",
    }
    version = s3.put_object(**key, Body=b"data", Tagging="a=b", **headers)["VersionId"]
    read_everything(key)
    head = s3.head_object(**key)
    same({name: head[name] for name in headers}, headers)
    round_trip(key, "object_retention", "Retention", {"Mode": "GOVERNANCE", "RetainUntilDate": FUTURE})
    round_trip(key, "object_legal_hold", "LegalHold", {"Status": "ON"})
    s3.put_object_tagging(**key, Tagging={"TagSet": [TAG]})
    same(s3.get_object_tagging(**key)["TagSet"], [TAG])
    s3.delete_object_tagging(**key)

    marker = s3.delete_object(**key)["VersionId"]
    refused(404, "NoSuchKey", "get_object", **key)
    refused(404, "404", "head_object", **key)
    refused(404, "NoSuchKey", "get_object_attributes", **key, ObjectAttributes=["ETag"])
    objects = [{"Key": "described", "VersionId": one} for one in (marker, version)] + [{"Key": "deleted"}]
    s3.delete_objects(**bucket, Delete={"Objects": objects})


def listings(bucket: dict[str, str]) -> None:
    for key in ["list/a", "list/b/c", "list/d", "list/e"]:
        s3.put_object(**bucket, Key=key)
        upload = s3.create_multipart_upload(**bucket, Key=key)["UploadId"]
    s3.delete_object(**bucket, Key="list/a")
    arguments = {**bucket, "Prefix": "list/", "Delimiter": "/", "EncodingType": "url"}
    for operation, extra in [
        ("list_objects", {}),
        ("list_objects_v2", {"FetchOwner": True, "StartAfter": "list/"}),
        ("list_object_versions", {}),
        ("list_multipart_uploads", {}),
    ]:
        pages = s3.get_paginator(operation).paginate(**arguments, **extra, PaginationConfig={"PageSize": 1})
        assert len(list(pages)) >= 3, operation
    s3.abort_multipart_upload(**bucket, Key="list/e", UploadId=upload)


def main() -> None:
    s3.meta.events.register_last("after-call.s3", record)
    bucket_settings()
    bucket = create_bucket("members-objects", ObjectLockEnabledForBucket=True)
    actions = {"Expiration": {"Days": 9}, "AbortIncompleteMultipartUpload": {"DaysAfterInitiation": 9}}
    rules = [{"ID": "all", "Status": "Enabled", "Filter": {}, **actions}]
    s3.put_bucket_lifecycle_configuration(**bucket, LifecycleConfiguration={"Rules": rules})
    writes_and_reads(bucket)
    object_metadata(bucket)
    listings(bucket)

    model = s3.meta.service_model
    operations = implemented_operations()
    # Browsers, not SDKs, send PostObject, and only another site sends ApplyMirror.
    same(operations - set(model.operation_names), {"PostObject", "ApplyMirror"}, "operations outside the model")
    operations &= set(model.operation_names)
    same(sorted(operations - called), [], "operations that no scenario calls")
    shapes = {name: model.operation_model(name).output_shape for name in operations}
    shapes = {name: shape for name, shape in shapes.items() if shape and shape.members}
    defined = {member for name, shape in shapes.items() for member in defined_members(shape, name)}
    missing = defined - seen
    for reason, patterns in NOT_APPLICABLE.items():
        for pattern in patterns:
            excused = {member for member in defined if fnmatchcase(member, pattern)}
            assert excused and not excused & seen, f"`{pattern}` ({reason}) is outdated: {sorted(excused & seen)}"
            missing -= excused
    same(sorted(missing), [], "members that were never sent")
    print(f"{len(operations)} operations sent {len(defined & seen)} of {len(defined)} members")


if __name__ == "__main__":
    main()
