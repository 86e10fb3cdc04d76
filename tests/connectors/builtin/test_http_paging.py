"""Where a poll of the HTTP source ends, and how long it waits."""

import asyncio
import json

import pytest

from openmessaging.connectors.builtin.http.headers import is_rate_limit, next_link, seconds_to_wait
from openmessaging.connectors.builtin.http.paths import unfiltered
from openmessaging.connectors.interface import ConnectException, Context, RetriableException
from tests.connectors.builtin.test_http import api, polled, web
from tests.released import SECOND, released, run

ROWS = [{"id": number, "open": not 2 <= number <= 5} for number in range(9)]
CURSOR = {"type": "cursor", "path": "next"}


def numbered(past_the_end, rows=ROWS):
    """An API with pages of two."""

    def answer(request, _):
        start = int(request.query.get("offset", 0)) + 2 * (int(request.query.get("page", 1)) - 1)
        if start < len(rows):
            return {"items": rows[start : start + 2], "more": start + 2 < len(rows)}
        return web.Response(status=past_the_end) if isinstance(past_the_end, int) else {"items": past_the_end}

    return answer


def scrolling(limited=()):
    """An API that keeps the position, and answers some requests with 429."""
    state = {"position": 0, "requests": 0}

    def answer(request, _):
        state["requests"] += 1
        if state["requests"] in limited:
            return web.Response(status=429, headers={"retry-after": "0"})
        state["position"] = state["position"] + 2 if "cursor" in request.query else 0
        return {"items": ROWS[state["position"] :][:2], "next": "session"}

    return answer, state


@pytest.mark.parametrize("kind", ["page", "offset"])
@pytest.mark.parametrize(
    ("past_the_end", "rules"),
    [([], {}), (404, {}), (ROWS[8:], {}), (ROWS[:2], {}), (400, {"end": [400]}), (400, {"more": "more"})],
)
async def test_numbered_pages_end_and_the_next_poll_starts_at_the_first(kind, past_the_end, rules):
    context = Context()
    async with api(numbered(past_the_end)) as url:
        for _ in range(2):
            found = await polled(context, url=url, records="items[?open]", pagination={"type": kind, **rules})
            assert found == [row for row in ROWS if row["open"]]


@pytest.mark.parametrize(
    "path",
    ["a.b[?x]", "a.b[?x].y", "a.b[].y", "a | b[?x] | [:1]", "sort_by(a.b[?x], &y)", "a.b[?x] || `[]`", "c[0].b[?x]"],
)
def test_a_page_is_what_records_selects_from(path):
    page = [{"x": False}, {"x": False}]
    assert unfiltered(path, {"a": {"b": page}, "c": [{"b": page}]}) == page


async def test_an_unknown_status_after_the_last_page_says_what_to_set():
    async with api(numbered(400)) as url:
        with pytest.raises(ConnectException, match=r"pagination.end: \[400\]"):
            await polled(url=url, records="items", pagination={"type": "page"})


async def test_a_parameter_that_is_ignored_repeats_and_skips_nothing():
    context = Context()
    async with api(numbered([])) as url:
        settings = {"url": url, "records": "items", "pagination": {"type": "page", "param": "p"}}
        assert await polled(context, 1, **settings) == ROWS[:2]
        for _ in range(2):
            with pytest.raises(ConnectException, match="same page twice"):
                await polled(context, **settings)
        assert await polled(context, url=url, records="items", pagination={"type": "page"}) == ROWS[2:]


async def test_a_lone_page_that_repeats_is_the_end_if_that_is_declared():
    async with api(lambda *_: ROWS) as url:
        assert await polled(url=url, pagination={"type": "page", "end": ["repeat"]}) == ROWS


async def test_a_page_that_new_items_push_back_is_not_the_end():
    context = Context()
    async with api(numbered([], ROWS[:4] + ROWS[2:])) as url:
        assert await polled(context, url=url, records="items", pagination={"type": "offset"}) == ROWS
    assert context.skipped == {"repeated pages": 1}


async def test_a_scroll_is_read_to_its_end_through_rate_limits():
    async with api(scrolling(limited=(2, 4))[0]) as url:
        assert await polled(url=url, records="items", pagination=CURSOR) == ROWS


@pytest.mark.parametrize("stored", [1, 2])
async def test_an_interrupted_scroll_starts_again(stored, caplog):
    context, (answer, state) = Context(), scrolling()
    async with api(answer) as url:
        await polled(context, stored, url=url, records="items", pagination=CURSOR)
        state["position"] += 2  # a page was sent, but not stored
        assert await polled(context, url=url, records="items", pagination=CURSOR) == ROWS
    assert "come twice" in caplog.text


async def test_a_cursor_on_every_page():
    def answer(request, _):
        at = int(request.query.get("cursor", 0))
        return {"items": [at] if at in (0, 1, 30) else [], "next": at + 1}

    async with api(answer) as url:
        settings = {"url": url, "records": "items"}
        with pytest.raises(ConnectException, match="50 empty pages"):
            await polled(**settings, pagination=CURSOR)
        assert await polled(**settings, pagination=CURSOR | {"end": ["empty"]}) == [0, 1]
        assert await polled(**settings, pagination=CURSOR | {"more": "next <= `30`"}) == [0, 1, 30]


async def test_cursors_in_a_circle_fail_the_task():
    def answer(request, _):
        at = int(request.query.get("cursor", 0))
        return {"items": [at], "next": at % 3 + 1}

    async with api(answer) as url:
        with pytest.raises(ConnectException, match="same page twice"):
            await polled(url=url, records="items", pagination=CURSOR)


async def test_a_cursor_and_a_watermark_in_the_body():
    def answer(_, body):
        sent = json.loads(body)["variables"]
        rows = [row for row in ROWS if row["id"] > max(sent["since"], *sent.get("after", [-1]))]
        return {"items": rows[: sent["size"]]}

    pagination = {"type": "cursor", "path": "items[-1].[id]", "into": "body", "param": "variables.after"}
    incremental = {"field": "id", "into": "body", "param": "variables.since", "start": 2}
    async with api(answer) as url:
        settings = {"body": {"variables": {"size": 2}}, "pagination": pagination, "incremental": incremental}
        assert await polled(url=url, records="items", **settings) == ROWS[3:]


@pytest.mark.parametrize(
    ("meta", "pagination", "fails", "said"),
    [
        ({"next_cursor": "a"}, {"type": "cursor", "path": "meta.nextCursor"}, True, "has meta.next_cursor"),
        ({"next": "a"}, CURSOR, True, "has meta.next"),
        ({"has_more": True}, {"type": "page", "more": "has_more"}, True, "has meta.has_more"),
        ({"cursor": "a"}, CURSOR, False, "it has meta.cursor"),
        ({}, CURSOR, False, "nothing at next"),
        ({"next": "/2"}, None, False, "no Link header"),
        ({"next": None}, {"type": "cursor", "path": "meta.next"}, False, ""),
        (None, {"type": "cursor", "path": "meta.next"}, False, ""),
    ],
)
async def test_a_path_that_finds_nothing_is_reported(meta, pagination, fails, said, caplog):
    async with api(lambda *_: {"items": ROWS, "meta": meta}) as url:
        if fails:
            with pytest.raises(ConnectException, match=said):
                await polled(url=url, records="items", pagination=pagination)
        else:
            assert await polled(url=url, records="items", pagination=pagination) == ROWS
            assert said in caplog.text if said else not caplog.text


@pytest.mark.parametrize(
    ("headers", "wanted"),
    [
        (['</2>; rel="next last"'], "/2"),
        (["</1>;rel=prev", "</2> ; REL = Next"], "/2"),
        (['</1>; title="a, <b>; rel=next"; rel=prev, </2?a=1,2;b>; rel=next'], "/2?a=1,2;b"),
        (["</1>; rel=prev; rel=next", '</3>; rel=next; anchor="/other"', "</4>; rel=next-archive"], None),
    ],
)
def test_link_headers(headers, wanted):
    assert next_link(headers) == wanted


def test_a_link_without_brackets_is_not_the_end():
    with pytest.raises(ValueError, match="Link header"):
        next_link(['/2; rel="next"'])


@pytest.mark.parametrize(
    ("headers", "seconds"),
    [
        ({"retry-after": "7"}, 7),
        ({"retry-after": "Sun, 09 Sep 2001 01:47:00 GMT"}, 20),
        ({"retry-after": "Sun Sep  9 01:47:00 2001", "date": "Sun, 09 Sep 2001 01:46:57 GMT"}, 3),
        ({"retry-after": "soon"}, 0),
        ({"x-ratelimit-remaining": "0", "x-ratelimit-reset": "1000000030"}, 30),
        ({"ratelimit-remaining": "0", "ratelimit-reset": "9"}, 9),
    ],
)
def test_how_long_a_rate_limit_lasts(headers, seconds):
    assert is_rate_limit(403, headers)
    assert seconds_to_wait(headers, 1e9) == seconds


@pytest.mark.parametrize(("remaining", "kind"), [("0", RetriableException), ("5", ConnectException)])
async def test_403_is_an_outage_if_the_rate_limit_is_used_up(remaining, kind):
    async with api(lambda *_: web.Response(status=403, headers={"x-ratelimit-remaining": remaining})) as url:
        with pytest.raises(kind) as raised:
            await polled(url=url)
    assert raised.type is kind


async def test_a_page_that_would_fill_the_memory_is_refused():
    async with api(lambda *_: web.Response(body=b"[" + b"{}," * 2_000_000 + b"{}]")) as url:
        with pytest.raises(ConnectException, match="objects and arrays"):
            await polled(url=url)


@pytest.mark.slow
@pytest.mark.parametrize("pagination", [{"type": "page"}, CURSOR, {"type": "url", "path": "url"}], ids=str)
async def test_an_offset_of_the_last_release_goes_on(pagination):
    program = """if True:
        import asyncio, json, sys
        from openmessaging.connectors import Context
        from openmessaging.connectors.pipeline import Step
        from openmessaging.connectors.plugins import bind
        async def main():
            source = bind("source", Step("http", json.loads(sys.argv[1])))(Context())
            checkpoint = (await anext(source))[-1]
            await source.aclose()
            print(json.dumps({checkpoint.partition: checkpoint.offset}))
        asyncio.run(main())
    """

    def answer(request, _):
        page = int(request.query.get("page") or request.query.get("cursor") or 1)
        following = {"next": page + 1, "url": f"?page={page + 1}"} if page < 5 else {}
        return {"items": ROWS[2 * page - 2 :][:2], **following}

    async with api(answer) as url:
        incremental = {"field": "id", "param": "since"}
        settings = {"url": url, "records": "items", "pagination": pagination, "incremental": incremental}
        offsets = await asyncio.to_thread(run, released(SECOND), "-c", program, json.dumps(settings))
        assert await polled(Context(offsets=json.loads(offsets)), **settings) == ROWS[2:]


@pytest.mark.parametrize("records", ["data.items", "data.items || `[]`"])
@pytest.mark.parametrize(
    "error", [{"errors": [{"message": "slow down"}], "data": None}, {"ok": False, "message": "slow down"}]
)
async def test_an_error_in_place_of_a_page_fails_and_keeps_the_position(error, records):
    context, pages = Context(), [{"data": {"items": ROWS[:2]}}, error]
    async with api(lambda request, _: pages[int(request.query["page"]) - 1]) as url:
        settings = {"url": url, "records": records}
        with pytest.raises(ConnectException, match="slow down"):
            await polled(context, **settings, pagination={"type": "page"})
        pages.insert(1, {"data": {"items": ROWS[2:]}})
        assert await polled(context, **settings, pagination={"type": "page", "end": ["error"]}) == ROWS[2:]


async def test_an_error_beside_items_gets_a_warning(caplog):
    async with api(lambda *_: {"items": ROWS, "errors": ["one is missing"]}) as url:
        assert await polled(url=url, records="items") == ROWS
    assert "one is missing" in caplog.text


@pytest.mark.parametrize(("rules", "count"), [({}, 7), ({"start": 0}, 9)])
async def test_a_total_shows_that_pages_are_numbered_from_0(caplog, rules, count):
    async with api(lambda request, _: {"total": 9, "items": ROWS[2 * int(request.query["page"]) :][:2]}) as url:
        assert len(await polled(url=url, records="items", pagination={"type": "page", **rules})) == count
    assert ("pagination.start: 0" in caplog.text) == (count < 9)


async def test_envelopes_that_are_taken_for_records_do_not_go_on_for_ever(caplog):
    async with api(lambda request, _: {"page": request.query["page"], "items": []}) as url:
        assert len(await polled(pages=60, url=url, records="[@]", pagination={"type": "page"})) == 60
        assert "Set `records`" not in caplog.text
        with pytest.raises(ConnectException, match="Set `records` to the list of records, such as items"):
            await polled(url=url, pagination={"type": "page"})


async def test_urls_are_sent_as_they_were_written_also_after_a_restart():
    asked, context = [], Context()

    def answer(request, _):
        asked.append(request.raw_path.removeprefix("/private-path"))
        link = {"link": "<a%2Fb%3a?key=se%2Fcret&s=a%2Fb%3d&flag>; rel=next"} if len(asked) == 1 else {}
        return web.json_response([len(asked)], headers=link)

    async with api(answer) as url:
        settings = {"url": f"{url}/?key=se%2Fcret", "params": {"id": [1, "a b"]}}
        await polled(context, pages=1, **settings)
        assert "cret" not in json.dumps(context.offsets)
        await polled(context, **settings)
    assert asked == ["/?key=se%2Fcret&id=1&id=a+b", "/a%2Fb%3a?key=se%2Fcret&s=a%2Fb%3d&flag"]


async def test_long_numbers_keep_their_digits():
    async with api(lambda *_: web.Response(text='[{"at": 0.123456789012345678}]')) as url:
        found = await polled(url=url, incremental={"field": "at", "param": "since"})
    assert repr(found) == "[{'at': 0.123456789012345678}]"
