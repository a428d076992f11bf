"""nginx as a reverse proxy that terminates TLS.

nginx connects from 127.0.0.9, which the cluster must list in `s3.trusted_proxies`. Clients connect from 127.0.0.1.
"""

import io
import json
import ssl

import pytest

from harness.daemon import daemon, free_ports, is_listening
from harness.program import attempt, run
from harness.s3 import client
from harness.tools import tool
from suites.s3_clients.support import content, request

pytestmark = pytest.mark.soak

SETTINGS = """
daemon off;
master_process off;
pid {directory}/pid;
events {{}}
http {{
    access_log off;
    {temporary_directories}
    server {{
        listen 127.0.0.1:{port} ssl;
        ssl_certificate {directory}/certificate.pem;
        ssl_certificate_key {directory}/key.pem;
        client_max_body_size 0;
        location / {{
            proxy_pass {endpoint};
            proxy_bind 127.0.0.9;
            proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
            proxy_set_header X-Forwarded-Proto $scheme;
            proxy_set_header X-Forwarded-Host $http_host;
        }}
    }}
}}
"""


def write_settings(directory, port, endpoint):
    openssl = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1 -subj /CN=localhost"
    run(f"{openssl} -addext subjectAltName=IP:127.0.0.1 -keyout key.pem -out certificate.pem".split(), cwd=directory)
    modules = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    temporary = " ".join(f"{module}_temp_path {directory}/{module};" for module in modules)
    text = SETTINGS.format(directory=directory, port=port, endpoint=endpoint, temporary_directories=temporary)
    (directory / "nginx.conf").write_text(text)


def allow_reads(s3, bucket, source):
    """Lets anybody read who connects over TLS from the source address."""
    statement = {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{bucket}/*"}
    statement["Condition"] = {"IpAddress": {"aws:SourceIp": source}, "Bool": {"aws:SecureTransport": "true"}}
    s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Version": "2012-10-17", "Statement": [statement]}))


def test_nginx(directory, environment, endpoint):
    nginx, [port], bucket = tool("nginx"), free_ports(1), "app-nginx"
    front = f"https://127.0.0.1:{port}"
    write_settings(directory, port, endpoint)
    s3 = client(front, environment, ca_file=directory / "certificate.pem")
    tls = ssl.create_default_context(cafile=directory / "certificate.pem")
    key, large = "a b+c//ü%2F.txt", content("large", 12 << 20)
    print(attempt([nginx, "-v"]).stderr)

    command = [nginx, "-e", "stderr", "-c", directory / "nginx.conf"]
    with daemon(command, directory / "nginx.log", lambda: is_listening(port)):
        s3.create_bucket(Bucket=bucket)
        for name, data in ((key, b"text"), ("empty", b""), ("large", large)):
            s3.upload_fileobj(io.BytesIO(data), bucket, name)
            assert s3.get_object(Bucket=bucket, Key=name)["Body"].read() == data
        assert [entry["Key"] for entry in s3.list_objects_v2(Bucket=bucket)["Contents"]] == [key, "empty", "large"]

        url = s3.generate_presigned_url("get_object", {"Bucket": bucket, "Key": key})
        assert request("GET", url, 200, context=tls)[1] == b"text"

        upload = {"Bucket": bucket, "Key": "parts"}
        upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
        part = {"PartNumber": 1, "ETag": s3.upload_part(**upload, PartNumber=1, Body=b"part")["ETag"]}
        location = s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [part]})["Location"]
        assert location == f"{front}/{bucket}/parts", location

        s3.delete_public_access_block(Bucket=bucket)
        allow_reads(s3, bucket, "127.0.0.1/32")
        request("GET", f"{front}/{bucket}/empty", 200, context=tls)
        request("GET", f"{endpoint}/{bucket}/empty", 403, headers={"X-Forwarded-Proto": "https"})
        for source in ("127.0.0.9", "127.0.0.77"):
            allow_reads(s3, bucket, f"{source}/32")
            request("GET", f"{front}/{bucket}/empty", 403, headers={"X-Forwarded-For": source}, context=tls)
