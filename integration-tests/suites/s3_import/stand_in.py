"""Stand-ins for the stores that cannot run in a test. Each is a real store behind a proxy that alters it."""

import http.client
import re
import select
import socket
import threading
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit


@dataclass
class Request:
    method: str
    path: str
    query: dict
    headers: dict


@dataclass
class Response:
    status: int
    headers: dict
    body: bytes = b""

    def without(self, is_dropped):
        return Response(self.status, {name: it for name, it in self.headers.items() if not is_dropped(name)}, self.body)


def error(status, code):
    return Response(status, {}, f"<Error><Code>{code}</Code><Message>{code}</Message></Error>".encode())


@contextmanager
def _serve(handler):
    class Server(ThreadingHTTPServer):
        request_queue_size = 128

    with Server(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def log_message(self, *_):
        pass


@contextmanager
def stand_in(store, behave):
    """Yields `store` behind a proxy. `behave` responds to a request, which it can forward with a function."""

    class Handler(_Handler):
        def respond(self):
            url, body = urlsplit(self.path), self.rfile.read(int(self.headers.get("Content-Length", 0)))
            headers = {name.lower(): value for name, value in self.headers.items()}

            def forward():
                connection = http.client.HTTPConnection(urlsplit(store.endpoint).netloc)
                connection.request(self.command, self.path, body or None, headers)
                real = connection.getresponse()
                found = Response(real.status, {name.lower(): it for name, it in real.getheaders()}, real.read())
                connection.close()
                return found.without({"server", "transfer-encoding", "connection"}.__contains__)

            response = behave(Request(self.command, url.path, dict(parse_qsl(url.query, True)), headers), forward)
            if self.command != "HEAD":
                response.headers["content-length"] = len(response.body)
            self.send_response_only(response.status)
            for name, value in response.headers.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(b"" if self.command == "HEAD" else response.body)

    for method in ("GET", "HEAD", "PUT", "POST", "DELETE"):
        setattr(Handler, f"do_{method}", Handler.respond)
    with _serve(Handler) as address:
        yield store.but(endpoint=f"http://{address}")


def ceph(request, forward):
    """Serves a part without Content-Range (rgw_rest_s3.cc)."""
    return forward().without(lambda name: name == "content-range" and "partNumber" in request.query)


def apache_ozone(request, forward):
    """Like Ceph, and sends the user metadata only with a HEAD (ObjectEndpoint.java, HDDS-15607)."""
    return ceph(request, forward).without(lambda name: name.startswith("x-amz-meta-") and request.method == "GET")


def amazon(request, forward):
    """Needs a digest with each upload, as under object lock, and has archived every key that starts with `cold`."""
    has_digest = any(name == "content-md5" or name.startswith("x-amz-checksum-") for name in request.headers)
    if request.method == "PUT" and not has_digest:
        return error(400, "InvalidRequest")
    if request.method == "GET" and "/cold" in request.path and set(request.query) <= {"versionId"}:
        return error(403, "InvalidObjectState")
    response = forward()
    archived = rb"(<Key>cold(?:(?!</Version>).)*?<StorageClass>)STANDARD"
    response.body = re.sub(archived, rb"\1GLACIER", response.body) if "versions" in request.query else response.body
    return response


@contextmanager
def tunnel(store):
    """Yields the address of a proxy whose tunnels all lead to `store`, and the list of the requests for them."""
    url, requests = urlsplit(store.endpoint), []

    class Handler(_Handler):
        def connect(self):
            requests.append((self.path, self.headers["Proxy-Authorization"]))
            self.close_connection = True
            # Either side may close the connection at any time.
            with suppress(ConnectionError), socket.create_connection((url.hostname, url.port)) as server:
                self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
                while data := (sender := select.select([server, self.connection], [], [])[0][0]).recv(1 << 20):
                    (self.connection if sender is server else server).sendall(data)

    Handler.do_CONNECT = Handler.connect
    with _serve(Handler) as address:
        yield address, requests
