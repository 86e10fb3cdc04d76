"""Files on web servers, in object stores, and behind connections that break."""

import gzip
import io
import threading
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from openmessaging.connectors.interface import ConnectException, Context, RetriableException
from tests.connectors.builtin.files.reading import read
from tests.connectors.lazy import LazyModule

fsspec, memory = LazyModule("fsspec"), LazyModule("fsspec.implementations.memory")
pa, pq = LazyModule("pyarrow"), LazyModule("pyarrow.parquet")


@pytest.fixture(scope="module")
def server():
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            server.requests.append((self.command, self.headers))
            status, body, headers = server.answer(self)
            self.send_response(status)
            for name, value in headers.items():
                self.send_header(name, value)
            self.end_headers()
            with suppress(OSError):
                self.wfile.write(body if self.command == "GET" else b"")

        do_HEAD = do_GET  # noqa: N815

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.url, server.requests = f"http://127.0.0.1:{server.server_port}", []
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


@pytest.mark.parametrize("length", [False, True])
@pytest.mark.parametrize("encoded", [False, True])
def test_a_server_needs_neither_lengths_nor_ranges(server, length, encoded):
    rows = [{"id": number, "v": "x" * 300} for number in range(2000)]
    text = ("id,v\n" + "".join(f"{row['id']},{row['v']}\n" for row in rows)).encode()
    pq.write_table(pa.Table.from_pylist(rows), table := io.BytesIO())
    for name, content in {"a.csv?key=1": text, "a.csv.gz": gzip.compress(text), "a.parquet": table.getvalue()}.items():
        body = gzip.compress(content) if encoded else content
        headers = ({"content-length": len(body)} if length else {}) | ({"content-encoding": "gzip"} if encoded else {})
        server.answer = lambda _, answer=(200, body, headers): answer
        server.requests.clear()
        assert read(f"{server.url}/{name}", storage_options={"headers": {"x-key": "k"}}) == rows
        assert [method for method, _ in server.requests].count("GET") == 1
        assert all(sent["x-key"] == "k" for _, sent in server.requests)


@pytest.mark.parametrize(
    ("answer", "kind", "message"),
    [
        ((403, b"", {}), ConnectException, "403 Forbidden. Check the credentials"),
        ((403, b"", {"x-ratelimit-remaining": "0"}), RetriableException, "403"),
        ((500, b"", {}), RetriableException, "500 Internal"),
        ((404, b"", {}), ConnectException, "no file"),
        ((200, b"1\n2", {"content-length": "9"}), RetriableException, "a.log"),
        ((200, gzip.compress(b"1\n2\n")[:-9], {"content-encoding": "gzip"}), RetriableException, "closed"),
        ((200, b"1\n", {"content-encoding": "gzip"}), ConnectException, "not valid gzip"),
        ((200, b"1\n", {"content-encoding": "br"}), ConnectException, "Content-Encoding br"),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
def test_what_a_server_answers_is_named(server, answer, kind, message):
    server.answer = lambda _: answer
    with pytest.raises(kind, match=message) as raised:
        read(f"{server.url}/a.log")
    assert raised.type is kind


def test_a_url_that_refuses_head_and_has_not_changed_is_downloaded_once(server):
    headers = {"last-modified": "Sat, 31 Jan 2015 10:00:00 GMT"}
    server.answer = lambda request: (200, b"1\n", headers) if request.command == "GET" else (403, b"", {})
    assert read(f"{server.url}/a.jsonl", context := Context()) == [1]
    server.answer = lambda _: (200, b"unread\n", headers)
    assert read(f"{server.url}/a.jsonl", context) == []


def test_a_glob_over_the_links_of_a_page(server):
    page = (200, b'<a href="a.jsonl">a</a> <a href="b.txt">b</a>', {"content-type": "text/html"})
    server.answer = lambda request: (200, b"1\n", {}) if "." in request.path else page
    assert read(f"{server.url}/in/*.jsonl") == [1]


def register(name, **members):
    """A file system in memory with some behaviour of another."""
    members |= {"protocol": name, "store": {}, "pseudo_dirs": [""]}
    members["_strip_protocol"] = classmethod(lambda _, path: "/" + path.removeprefix(f"{name}://").strip("/"))
    fsspec.register_implementation(name, kind := type(name, (memory.MemoryFileSystem,), members), clobber=True)
    return kind


@pytest.mark.parametrize("failure", [OSError("Socket is closed"), EOFError()], ids=repr)
def test_a_lost_connection_is_an_outage_and_is_not_used_again(failure):
    def info(self, path, **options):
        if self is dead:
            raise failure
        return memory.MemoryFileSystem.info(self, path, **options)

    dead = register("lossy", info=info)()
    dead.pipe_file("/in/a.jsonl", b"1\n")
    with pytest.raises(RetriableException):
        read("lossy://in")
    assert read("lossy://in") == [1]


def test_a_folder_that_cannot_be_listed_is_not_taken_for_empty():
    def ls(self, path, **options):
        if path.endswith("locked"):
            raise PermissionError(13, "Permission denied")
        return memory.MemoryFileSystem.ls(self, path, **options)

    register("locked", ls=ls)().pipe({"/in/a.jsonl": b"1\n", "/in/locked/b.jsonl": b"2\n"})
    with pytest.raises(ConnectException, match="Permission denied"):
        read("locked://in")


def test_empty_objects_that_mark_folders_hide_nothing():
    def find(self, path, **_):
        return {name: self.info(name) for name in self.store if name.startswith(path)}

    def info(self, path, **_):
        return {"name": path, "type": "file", "size": self.store[path].size}

    system = register(
        "objects",
        async_impl=True,
        find=find,
        info=info,
        open=lambda self, path, *_, **__: io.BytesIO(self.store[path].getvalue()),
    )()
    system.store.update(
        (name, memory.MemoryFile(system, name, content))
        for name, content in {"/in": b"", "/in/day": b"", "/in/day/a.jsonl": b"1\n"}.items()
    )
    assert read("objects://in") == [1]


def test_a_url_is_sent_as_it_is_written_and_read_without_warnings(server, caplog):
    target = "/a%2Fb%20c.csv?sig=a%2Fb%3d"
    server.answer = lambda request: (200, b"a,b\n1,2\n", {}) if request.path == target else (403, b"", {})
    assert read(server.url + target.replace("%20", " ")) == [{"a": 1, "b": 2}]
    assert not caplog.text


@pytest.mark.parametrize("name", ["a.csv", "a.log", "a.jsonl", "a.parquet"])
def test_a_web_page_in_place_of_a_file_is_refused(server, name):
    server.answer = lambda _: (200, b"<!DOCTYPE html>\n<html>\n</html>\n", {"content-type": "text/html"})
    with pytest.raises(ConnectException, match="is a web page"):
        read(f"{server.url}/{name}")


def test_a_file_may_be_called_html(server):
    server.answer = lambda _: (200, b"a,b\n1,2\n", {"content-type": "text/html"})
    assert read(f"{server.url}/a.csv") == [{"a": 1, "b": 2}]
