"""A TCP relay that damages a server's responses."""

import select
import socket
import socketserver
import threading
from contextlib import contextmanager, suppress
from urllib.parse import urlsplit


@contextmanager
def relay(store, change, watch=bytes):
    """Yields `store` behind a relay. `change` returns what is sent for a chunk of a response, or None to disconnect.

    `watch` does the same for requests.
    """
    url = urlsplit(store.endpoint)

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            # Either side may close the connection at any time.
            with suppress(ConnectionError), socket.create_connection((url.hostname, url.port)) as server:
                while True:
                    sender = select.select([server, self.request], [], [])[0][0]
                    data = sender.recv(1 << 20)
                    if not (data := change(data) if sender is server else watch(data)):
                        return
                    (self.request if sender is server else server).sendall(data)

    class Server(socketserver.ThreadingTCPServer):
        request_queue_size = 128

    with Server(("127.0.0.1", 0), Handler) as listener:
        threading.Thread(target=listener.serve_forever).start()
        try:
            yield store.but(endpoint=f"{url.scheme}://127.0.0.1:{listener.server_address[1]}")
        finally:
            listener.shutdown()
