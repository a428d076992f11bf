"""Downloads objects with boto3, which must verify a CRC32C: `verified_download.py BUCKET KEY...`. See crt.txt.

Prints the SHA-256 of each object.
"""

import hashlib
import os
import sys

import boto3
from botocore.config import Config
from botocore.httpchecksum import StreamingChecksumBody

s3 = boto3.client("s3", endpoint_url=os.environ["OZONE_S3_ENDPOINT"], config=Config(s3={"addressing_style": "path"}))
for key in sys.argv[2:]:
    response = s3.get_object(Bucket=sys.argv[1], Key=key)
    assert "ChecksumCRC32C" in response and isinstance(response["Body"], StreamingChecksumBody), (key, response)
    print(hashlib.sha256(response["Body"].read()).hexdigest())
