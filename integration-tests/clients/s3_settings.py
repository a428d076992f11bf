"""What buckets are set to do, to the letter: pages of other origins, life cycles, locks, websites, logs, and who may do what."""

import datetime
import http.client
import json
import os
import random

import boto3
from botocore import UNSIGNED
from botocore.config import Config
from botocore.exceptions import ClientError

from s3_checks import BUCKET, ENDPOINT, OTHER, REGION, check, expect, main, put, raw, refused, s3, same


@check
def pages_of_other_origins_are_let_in_by_rules():
    def preflight(**headers):
        connection = http.client.HTTPConnection(ENDPOINT.hostname, ENDPOINT.port, timeout=30)
        names = {"asks": "access-control-request-method", "with_": "access-control-request-headers"}
        headers = {names.get(name, name): value for name, value in headers.items()}
        connection.request("OPTIONS", f"/{BUCKET}/page", headers=headers)
        answer = connection.getresponse()
        answer.read()
        connection.close()
        return answer.status, answer.headers.get("access-control-allow-origin")

    rule = {"AllowedOrigins": ["https://*.example"], "AllowedMethods": ["PUT", "GET"], "AllowedHeaders": ["x-amz-*"]}
    s3.put_bucket_cors(Bucket=BUCKET, CORSConfiguration={"CORSRules": [rule]})
    same(s3.get_bucket_cors(Bucket=BUCKET)["CORSRules"], [rule])
    origin = "https://a.example"
    same(preflight(origin=origin, asks="PUT", with_="X-Amz-Date, x-amz-acl"), (200, origin))
    same(preflight(origin=origin, asks="PUT", with_="range"), (403, None))
    same(preflight(origin="https://other", asks="PUT"), (403, None))
    same(preflight(origin=origin), (400, None))
    answer = expect(raw("GET", f"/{BUCKET}/absent", headers={"origin": origin}), 404, "NoSuchKey")
    same(answer[2]["access-control-allow-origin"], origin, "pages see refusals too")
    same(answer[2]["access-control-allow-methods"], "PUT, GET")
    s3.delete_bucket_cors(Bucket=BUCKET)
    refused(404, "NoSuchCORSConfiguration", "get_bucket_cors", Bucket=BUCKET)
    same(preflight(origin=origin, asks="PUT"), (403, None))


@check
def life_cycles_are_kept_and_told():
    rules = [
        {"ID": "old", "Prefix": "old/", "Status": "Enabled", "Expiration": {"Days": 1}},
        {
            "ID": "parts",
            "Filter": {"And": {"Prefix": "x", "Tags": [{"Key": "a", "Value": "b"}]}},
            "Status": "Disabled",
            "NoncurrentVersionExpiration": {"NoncurrentDays": 3, "NewerNoncurrentVersions": 2},
        },
    ]
    s3.put_bucket_lifecycle_configuration(Bucket=BUCKET, LifecycleConfiguration={"Rules": rules})
    same(s3.get_bucket_lifecycle_configuration(Bucket=BUCKET)["Rules"], rules)
    told = put("old/file")["Expiration"]
    midnight = datetime.datetime.now(datetime.timezone.utc).date() + datetime.timedelta(days=2)
    assert f"{midnight.day:02} {midnight:%b %Y} 00:00:00 GMT" in told and 'rule-id="old"' in told, told
    same(s3.head_object(Bucket=BUCKET, Key="old/file")["Expiration"], told)
    assert "Expiration" not in put("new/file")
    rules[0]["Expiration"] = {"Days": 0}
    refused(400, "InvalidArgument", "put_bucket_lifecycle_configuration", Bucket=BUCKET, LifecycleConfiguration={"Rules": rules})
    s3.delete_bucket_lifecycle(Bucket=BUCKET)
    refused(404, "NoSuchLifecycleConfiguration", "get_bucket_lifecycle_configuration", Bucket=BUCKET)


@check
def what_is_locked_stays():
    bucket = f"{BUCKET}-locked-{random.randrange(1 << 32):x}"
    s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
    default = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 1}}}
    s3.put_object_lock_configuration(Bucket=bucket, ObjectLockConfiguration=default)
    same(s3.get_object_lock_configuration(Bucket=bucket)["ObjectLockConfiguration"], default)
    version = s3.put_object(Bucket=bucket, Key="k", Body=b"x")["VersionId"]
    same(s3.head_object(Bucket=bucket, Key="k")["ObjectLockMode"], "GOVERNANCE")
    named = {"Bucket": bucket, "Key": "k", "VersionId": version}
    refused(403, "AccessDenied", "delete_object", **named)
    marker = s3.delete_object(Bucket=bucket, Key="k")["VersionId"]
    s3.delete_object(Bucket=bucket, Key="k", VersionId=marker)
    s3.put_object_legal_hold(**named, LegalHold={"Status": "ON"})
    refused(403, "AccessDenied", "delete_object", **named, BypassGovernanceRetention=True)
    s3.put_object_legal_hold(**named, LegalHold={"Status": "OFF"})
    soon = datetime.datetime.now(datetime.timezone.utc) + datetime.timedelta(seconds=60)
    shorter = {"Mode": "GOVERNANCE", "RetainUntilDate": soon}
    refused(403, "AccessDenied", "put_object_retention", **named, Retention=shorter)
    s3.put_object_retention(**named, Retention=shorter, BypassGovernanceRetention=True)
    refused(409, "InvalidBucketState", "put_bucket_versioning", Bucket=bucket, VersioningConfiguration={"Status": "Suspended"})
    refused(409, "BucketNotEmpty", "delete_bucket", Bucket=bucket)
    s3.delete_object(**named, BypassGovernanceRetention=True)
    s3.delete_bucket(Bucket=bucket)
    refused(404, "ObjectLockConfigurationNotFoundError", "get_object_lock_configuration", Bucket=BUCKET)


@check
def buckets_are_websites_and_keep_logs():
    def look(path):
        connection = http.client.HTTPConnection(ENDPOINT.hostname, ENDPOINT.port, timeout=30)
        connection.request("GET", path, headers={"host": f"{BUCKET}.s3-website.localhost"})
        answer = connection.getresponse()
        answer.read()
        connection.close()
        return answer.status, answer.headers.get("location")

    same(look("/")[0], 404, "it is none yet")
    rule = {"Condition": {"KeyPrefixEquals": "old/"}, "Redirect": {"ReplaceKeyPrefixWith": "new/", "HttpRedirectCode": "302"}}
    site = {"IndexDocument": {"Suffix": "index.html"}, "RoutingRules": [rule]}
    s3.put_bucket_website(Bucket=BUCKET, WebsiteConfiguration=site)
    kept = s3.get_bucket_website(Bucket=BUCKET)
    same({name: kept[name] for name in site}, site)
    same(look("/old/a%20page"), (302, "/new/a%20page"))
    s3.delete_bucket_website(Bucket=BUCKET)
    refused(404, "NoSuchWebsiteConfiguration", "get_bucket_website", Bucket=BUCKET)

    logging = {"LoggingEnabled": {"TargetBucket": OTHER, "TargetPrefix": "logs/"}}
    s3.put_bucket_logging(Bucket=BUCKET, BucketLoggingStatus=logging)
    same(s3.get_bucket_logging(Bucket=BUCKET)["LoggingEnabled"], logging["LoggingEnabled"])
    s3.put_bucket_logging(Bucket=BUCKET, BucketLoggingStatus={})
    assert "LoggingEnabled" not in s3.get_bucket_logging(Bucket=BUCKET)
    nobody = {"TopicConfigurations": [{"TopicArn": "arn:aws:sns:x:1:nobody", "Events": ["s3:ObjectCreated:*"]}]}
    refused(400, "InvalidArgument", "put_bucket_notification_configuration", Bucket=BUCKET, NotificationConfiguration=nobody)


@check
def nobody_known_may_do_what_is_said():
    """A bucket of its own, for what it lets everybody do."""
    name = "behaviours-open"
    unsigned = boto3.client("s3", endpoint_url=os.environ["OZONE_S3_ENDPOINT"], region_name=REGION, config=Config(signature_version=UNSIGNED))

    def may(operation, **arguments):
        try:
            getattr(unsigned, operation)(Bucket=name, **arguments)
            return True
        except ClientError as error:
            same(error.response["ResponseMetadata"]["HTTPStatusCode"], 403, operation)
            return False

    s3.create_bucket(Bucket=name, ObjectOwnership="ObjectWriter")
    try:
        s3.put_object(Bucket=name, Key="k", Body=b"x")
        same(may("get_object", Key="k"), False)
        allow = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{name}/k"}
        policy = json.dumps({"Version": "2012-10-17", "Statement": [allow]})
        refused(403, "AccessDenied", "put_bucket_policy", Bucket=name, Policy=policy)
        s3.delete_public_access_block(Bucket=name)
        s3.put_bucket_policy(Bucket=name, Policy=policy)
        same(s3.get_bucket_policy(Bucket=name)["Policy"], policy)
        same([may("get_object", Key="k"), may("list_objects_v2"), may("delete_object", Key="k")], [True, False, False])
        s3.delete_bucket_policy(Bucket=name)
        same(may("get_object", Key="k"), False, "at once")
        s3.put_bucket_acl(Bucket=name, ACL="public-read-write")
        same([may("list_objects_v2"), may("get_object", Key="k"), may("put_object", Key="new")], [True, False, True])
        s3.put_object_acl(Bucket=name, Key="k", ACL="public-read")
        same([may("get_object", Key="k"), may("get_object_acl", Key="k")], [True, False])
        refused(400, "MalformedPolicy", "put_bucket_policy", Bucket=name, Policy=policy.replace("GetObject", "GetObjekt").replace("Allow", "Deny"))
    finally:
        for found in s3.list_objects_v2(Bucket=name).get("Contents", []):
            s3.delete_object(Bucket=name, Key=found["Key"])
        s3.delete_bucket(Bucket=name)


if __name__ == "__main__":
    main()
