"""The clients with which a user logs in and reads. Each raises `Refused` if O3 denies the request."""

import http.client
import json
import os
import re
from contextlib import closing, contextmanager
from unittest import mock
from urllib.parse import urlencode, urlsplit

import hdfs_native
from botocore.exceptions import ClientError

from harness import s3
from harness.program import attempt, output, program
from harness.wait import TIMEOUT


class Refused(Exception):
    pass


class Unavailable(Exception):
    """O3 reports that it cannot decide."""


def raise_for(status, body):
    if status in (401, 403, 503):
        raise (Unavailable if status == 503 else Refused)(body)
    assert status < 300, (status, body)


def send(endpoint, method, path, body=None, headers=None):
    """Returns a response and its body."""
    with closing(http.client.HTTPConnection(urlsplit(endpoint).netloc, timeout=TIMEOUT)) as connection:
        connection.request(method, path, body, headers or {})
        response = connection.getresponse()
        return response, response.read().decode()


def sts_request(cluster, user, password, **parameters):
    """Returns the status and the body of `AssumeRoleWithLDAPIdentity`, which boto3 lacks."""
    form = {"Action": "AssumeRoleWithLDAPIdentity", "Version": "2011-06-15", "LDAPUsername": user}
    body = urlencode(form | {"LDAPPassword": password} | parameters)
    headers = {"Content-Type": "application/x-www-form-urlencoded"}
    response, text = send(cluster.environment["OZONE_S3_ENDPOINT"], "POST", "/", body, headers)
    return response.status, text


def sts_login(cluster, user, password, **parameters):
    """Returns the keys of a new session."""
    status, text = sts_request(cluster, user, password, **parameters)
    raise_for(status, text)
    fields = dict(re.findall(r"<(\w+)>([^<]*)</", text))
    return s3.key_pair(fields["AccessKeyId"], fields["SecretAccessKey"]) | {"AWS_SESSION_TOKEN": fields["SessionToken"]}


class S3:
    def __init__(self, cluster, keys):
        self.client = s3.client(cluster.environment["OZONE_S3_ENDPOINT"], keys)

    @contextmanager
    def _errors(self):
        try:
            yield
        except ClientError as error:
            if error.response["Error"]["Code"] == "InvalidToken":
                raise Refused(error) from error
            raise_for(error.response["ResponseMetadata"]["HTTPStatusCode"], str(error))
            raise

    def read(self, bucket, key):
        with self._errors():
            return self.client.get_object(Bucket=bucket, Key=key)["Body"].read()

    def write(self, bucket, key, data):
        with self._errors():
            self.client.put_object(Bucket=bucket, Key=key, Body=data)


class Hdfs:
    """hdfs-native with a delegation token. It keeps its connection open."""

    def __init__(self, cluster, token):
        self.token = token
        # The client ignores a token without this setting.
        self.client = hdfs_native.Client(
            cluster.environment["OZONE_HDFS_URI"], {"hadoop.security.authentication": "kerberos"}
        )

    @contextmanager
    def _errors(self):
        try:
            with mock.patch.dict(os.environ, HADOOP_TOKEN_FILE_LOCATION=str(self.token)):
                yield
        except (OSError, RuntimeError) as error:
            if re.search("AccessControlException|InvalidToken", str(error)):
                raise Refused(error) from error
            if "RetriableException" in str(error):
                raise Unavailable(error) from error
            raise

    def read(self, bucket, key):
        with self._errors(), self.client.read(f"/.reserved/volumes/s3v/{bucket}/{key}") as file:
            return file.read()

    def open(self, bucket, key):
        """Returns a reader, which has the file's block tokens."""
        with self._errors():
            return self.client.read(f"/.reserved/volumes/s3v/{bucket}/{key}")

    def write(self, bucket, key, data):
        with self._errors(), self.client.create(f"/.reserved/volumes/s3v/{bucket}/{key}") as file:
            file.write(data)

    def set_mode(self, bucket: str, key: str, mode: int) -> None:
        with self._errors():
            self.client.set_permission(f"/.reserved/volumes/s3v/{bucket}/{key}", mode)


class WebHdfs:
    """WebHDFS on a cluster that trusts the user names of loopback."""

    def __init__(self, cluster, user):
        self.endpoint, self.user = cluster.environment["OZONE_WEBHDFS_ENDPOINT"], user

    def _send(self, method, op, bucket, key, body=None):
        query = urlencode({"op": op, "user.name": self.user} | ({"data": "true"} if body else {}))
        response, text = send(self.endpoint, method, f"/webhdfs/v1/.reserved/volumes/s3v/{bucket}/{key}?{query}", body)
        raise_for(response.status, text)
        return text.encode()

    def read(self, bucket, key):
        return self._send("GET", "OPEN", bucket, key)

    def write(self, bucket, key, data):
        self._send("PUT", "CREATE", bucket, key, data)


class Console:
    """A browser's session, which starts with a request to `route`."""

    def __init__(self, cluster, route, **login):
        self.endpoint, self.headers = cluster.environment["OZONE_CONSOLE_ENDPOINT"], {}
        response, text = self._send("POST", route, login)
        self.headers = {"Cookie": response.headers["Set-Cookie"].split(";")[0]}
        self.headers["x-csrf-token"] = json.loads(text)["csrfToken"]

    def _send(self, method, route, body=None):
        headers = self.headers | {"Content-Type": "application/json"}
        response, text = send(self.endpoint, method, f"/api/v1{route}", body and json.dumps(body), headers)
        raise_for(response.status, text)
        return response, text

    def call(self, method, route, **body):
        return json.loads(self._send(method, route, body or None)[1])

    def read(self, bucket, key):
        return self._send("GET", f"/volumes/s3v/buckets/{bucket}/object/download?{urlencode({'key': key})}")[1].encode()


class Shell:
    """`ozone` in a user's home directory, without any credential of the admin."""

    def __init__(self, cluster, home, keys=None):
        home.mkdir()
        self.cluster, self.home = cluster, home
        public = {name: cluster.environment[name] for name in ("OZONE_OM_ADDRESS", "OZONE_CA_FILE", "AWS_CA_BUNDLE")}
        self.variables = public | {"HOME": str(home), "XDG_CONFIG_HOME": str(home)} | (keys or {})

    def attempt(self, *arguments, stdin=""):
        return attempt([program(), *arguments], self.variables, stdin=stdin, cwd=self.home)

    def log_in(self, user, password):
        gateway = self.cluster.environment["OZONE_S3_TLS_ENDPOINT"]
        return self.attempt("login", gateway, f"--ldap={user}", stdin=f"{password}\n")

    def read(self, bucket, key):
        result = self.attempt("sh", "key", "cat", "--timeout=10s", f"/s3v/{bucket}/{key}")
        if "the lookup in the LDAP directory has failed" in result.stderr:
            raise Unavailable(result.stderr)
        if re.search("PERMISSION_DENIED|UNAUTHENTICATED", result.stderr):
            raise Refused(result.stderr)
        return output(result).encode()

    def hdfs(self):
        """Returns an HDFS client with a new delegation token."""
        output(self.attempt("sh", "token", "get", self.cluster.environment["OZONE_HDFS_URI"]))
        return Hdfs(self.cluster, self.home / "ozone.token")
