"""The cluster page, on three nodes."""

import re

import pytest

from tests.dashboard.conftest import PICTURES
from tests.dashboard.test_access import PHONE, sign_in, violations
from tests.dashboard.test_pages import expect
from tests.endpoint.security.helpers import add_user
from tests.server.cluster.nodes import Nodes

pytestmark = pytest.mark.system("chromium")


def look(page, name):
    """Check the page on a desktop and on a phone, and keep pictures."""
    for suffix, scheme, size in (("phone", "dark", PHONE), ("light", "light", {"width": 1200, "height": 600})):
        page.set_viewport_size(size)
        page.emulate_media(color_scheme=scheme)
        page.screenshot(path=PICTURES / f"cluster-{name}-{suffix}.png", full_page=True)
        assert page.evaluate("document.documentElement.scrollWidth <= document.documentElement.clientWidth")
        assert violations(page) == []


def row(page, node):
    return page.get_by_role("row").filter(has=page.get_by_role("rowheader", name=node, exact=True))


@pytest.mark.timeout(600)
def test_signing_in_on_a_follower_and_without_a_quorum(visit, tmp_path):
    token = add_user(tmp_path / "users.json", "root", "* *")
    (tmp_path / "secret").write_text("s" * 32)
    with Nodes(tmp_path, head='secret_file = "secret"', security={"users": str(tmp_path / "users.json")}) as nodes:
        nodes.start("abc")
        follower = nodes.leader()
        leader, stopped = sorted(nodes.running.keys() - {follower})
        nodes.stop(stopped)
        nodes[follower].leadership.replica.transfer(leader, 120)  # which never hears from the stopped node
        assert nodes.leader() == leader

        # Each page closes before its node, or the browser complains.
        with visit("#/queues", http=nodes[follower].http_url, refused=401) as page:
            sign_in(page, "root", "wrong")
            expect(page.get_by_role("alert").first).to_contain_text("does not know this account and key")
            sign_in(page, "", token)
            expect(page.locator("h1")).to_have_text("Queues")  # from the leader, through this follower
            page.get_by_role("link", name=re.compile(r"Server ?\d problems?")).click()
            expect(row(page, leader)).to_contain_text("leader")
            expect(page.locator(".failure", has_text=f"node {stopped}").first).to_be_visible()
            expect(row(page, follower)).to_contain_text(re.compile("follower ?reachable ?0"))
            expect(row(page, stopped)).to_contain_text("unreachable")
            look(page, "follower")

        nodes.stop(follower)
        nodes.stop(leader)
        nodes.start(leader)
        with visit(http=nodes[leader].http_url, refused=401) as page:
            sign_in(page, "", token)
            expect(page.get_by_text("Electing a leader takes 2 of the 3 voters")).to_be_visible()
            expect(page.get_by_role("navigation").get_by_role("link")).to_have_count(1)
            look(page, "no-quorum")
