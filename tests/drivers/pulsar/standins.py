"""A small HTTP server on loopback that stands in for a broker's admin API or an issuer of tokens."""

import json
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.parse import parse_qsl


@contextmanager
def answering(answer):
    """Serve `answer(request, body) -> (status, headers, JSON)`, and yield the URL."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            status, headers, found = answer(self, self.rfile.read(int(self.headers.get("Content-Length", 0))))
            self.send_response(status)
            for header in headers.items():
                self.send_header(*header)
            self.end_headers()
            self.wfile.write(json.dumps(found).encode())

        do_PUT = do_POST = do_DELETE = do_GET  # noqa: N815 - the base class's names

        def log_message(self, *_):
            pass

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
            thread.join()


def issuing(token):
    """An issuer that gives `token()` for 100 s to the client with the secret `right`."""

    def answer(request, body):
        if request.command == "GET":
            return 200, {}, {"token_endpoint": f"http://{request.headers['Host']}/token"}
        if dict(parse_qsl(body.decode()))["client_secret"] != "right" or not (given := token()):
            return 401, {}, {"error": "invalid_client"}
        return 200, {}, {"access_token": given, "expires_in": 100}

    return answering(answer)
