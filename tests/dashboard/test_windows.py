"""The page of window jobs."""

import re
import time

import msgspec
import pytest

from openmessaging import blocking as oms
from openmessaging.model.formats.window_checkpoint import Layout
from tests.dashboard.conftest import PICTURES
from tests.dashboard.test_access import PHONE, violations
from tests.dashboard.test_pages import EVIL, expect
from tests.endpoint.test_window_metrics import SOURCE, checkpoint
from tests.servers import memory, serving

pytestmark = pytest.mark.system("chromium")


def test_window_jobs_are_shown(visit):
    jobs = {
        "totals": checkpoint(owner="", watermark=int(time.time() - 7_200) * 1000),
        "trend": checkpoint(layout=Layout({SOURCE: "at"}, 90_000, 500), watermark=1 << 62),
        "visits": checkpoint(layout=Layout({SOURCE: "at"}, gap=1_800_000), watermark=None, problem=EVIL),
    }
    with serving(memory(), http={"listen": "127.0.0.1:0"}) as node, oms.connect(node.url) as mq:
        for queue in ("totals.late", *["clicks"] * 7):
            mq.send(queue, b"{}")
        for name, job in jobs.items():
            mq.send(f"window.{name}", msgspec.json.encode(job))
        page = visit(http=node.http)
        page.get_by_role("link", name="Data", exact=True).click()  # The group appears with its first page.
        rows = page.get_by_role("table", name="Window jobs").get_by_role("row")
        expect(rows.nth(1)).to_contain_text(re.compile(r"tumbling, 1\smin.*\d\d:\d\d:\d\d2 h.* behind529421stopped"))
        expect(rows.nth(2)).to_contain_text("hopping, 90 s every 500 ms")
        expect(rows.nth(3)).to_contain_text("session, gap 30 minnone yet")
        expect(rows.nth(3)).to_contain_text(EVIL)
        page.screenshot(path=PICTURES / "window-jobs.png")
        assert violations(page) == []
        page.get_by_role("link", name="2 late messages of totals").click()
        expect(page.locator("h1")).to_have_text("totals.late")
        page.close()
        phone = visit("#/windows", http=node.http, scheme="dark", **PHONE)
        expect(phone.get_by_text("stopped")).to_be_in_viewport(ratio=1)
        phone.screenshot(path=PICTURES / "window-jobs-phone.png")
        phone.close()
