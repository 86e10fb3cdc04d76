"""`oms bench report`: its page, its Markdown and its CSV."""

import json
import os
import re

import pytest
from click.testing import CliRunner

from openmessaging import OMSRuntimeException
from openmessaging.benchmark import Latency, write_report
from openmessaging.benchmark.report import Report, markdown, svg
from openmessaging.benchmark.results.series import read_series, series_of
from openmessaging.cli import main
from openmessaging.cli.bench.report import conclude
from tests.benchmark import made
from tests.benchmark.made import repeats, written
from tests.dashboard.conftest import ROOT, browser  # noqa: F401 - a fixture

SYSTEMS = ("oms", "embedded", "kafka", "kafka+api", "redis", "nats", "rabbitmq", "pulsar", "rocketmq", "mosquitto")


def page_of(results, folder):
    page = write_report(results, folder).read_text("utf-8")
    assert not re.search(r'[ "ML]-?(nan|inf)\b', page)
    return page


def test_the_command_writes_three_files_and_skips_what_is_no_result(tmp_path) -> None:
    written(tmp_path, [*repeats(5, "oms"), *repeats(5, "redis", slower=2)])
    (tmp_path / "package.json").write_text("{}")
    (tmp_path / "folder.json").mkdir()
    ran = CliRunner().invoke(main, ["bench", "report", str(tmp_path)])
    assert ran.output == f"{tmp_path / 'report.html'}\n"
    for name in ("report.html", "report.md"):
        text = (tmp_path / name).read_text("utf-8")
        for words in (
            "10 runs of 1 workload on 2 systems",
            "package.json is not a result file",
            "worse",
            "synced, 1 copy",
        ):
            assert words in text
        for words in ("box-7", "p99 1.50 ms", "2.0% at most", "openmessaging 1.0", "900,000 messages of 100 B"):
            assert words in text
    assert len((tmp_path / "results.csv").read_text().splitlines()) == 11


def test_the_command_names_its_files_as_json(tmp_path) -> None:
    ran = CliRunner().invoke(main, ["bench", "report", str(written(tmp_path, [made.result()])), "--json"])
    files = json.loads(ran.output)
    assert files.keys() == {"html", "markdown", "csv"}
    assert all(map(os.path.isfile, files.values()))


def test_failures_and_durability_come_before_any_figure(tmp_path) -> None:
    lost = made.result("redis", slower=777, problems=["lost: 3 messages"], durability=made.LATER)
    lost.details.counts.lost = 3
    page = page_of([made.result(), made.result("redis", durability=made.LATER), lost], tmp_path)
    assert page.index("lost: 3 messages") < page.index("Durability differs:") < page.index("<table")
    assert "3 / 0 / 0" in page
    assert "7,770" not in page
    assert "no difference is claimed" in page


@pytest.mark.parametrize(
    ("kind", "words"),
    [
        ("scheduled", ["Response time, ms", "Service time, ms", "Delivery p99, ms", "Backlog, messages"]),
        ("flat out", ["As fast as sends are answered", "Publish rate, msg/s (more is better)"]),
        ("search", ["50,000 held; 100,000 did not (too fast)", "delivery p99<"]),
        ("backlog", ["Drain rate, msg/s", "drained in"]),
    ],
)
def test_one_run_has_the_plots_and_figures_of_its_kind(tmp_path, kind, words) -> None:
    page = page_of([made.result(kind=kind)], tmp_path)
    assert [each for each in words if each not in page] == []


@pytest.mark.parametrize(
    "changed",
    [
        {"periods": 0},
        {"periods": 1},
        {"periods": 0, "latency": {}, "quantiles": {}, "publish_rate": 0.0, "consume_rate": 0.0},
        {"latency": {"response": Latency()}, "quantiles": {"response": {100.0: 0.0}}},
        {"problems": ["no server"]},
    ],
)
def test_runs_with_little_to_show_have_a_page(tmp_path, changed) -> None:
    assert "Method" in page_of([made.result(**changed)], tmp_path)
    assert "Method" in page_of([made.result(**changed), made.result("other")], tmp_path)


def test_results_of_the_java_benchmark_are_repeats_by_the_names_of_their_files(tmp_path) -> None:
    for at, name in enumerate(("w-Kafka-2024-02-08-10-51-41", "w-Kafka-2024-02-08-11-00-00", "w-sync")):
        made.java_file(tmp_path / f"{name}.json", fields=39, rates=(1000.0 + at,) * 6)
    series, _ = read_series(tmp_path)
    assert [(each.system, len(each.runs)) for each in series] == [("Kafka (w-Kafka)", 2), ("Kafka (w-sync)", 1)]
    written(tmp_path, [made.result(workload="java")])
    page = page_of(tmp_path, tmp_path)
    for words in ("Durability unknown:", "Load generators differ:", "End to end time, ms"):
        assert words in page


def test_names_and_reasons_are_never_markup(tmp_path) -> None:
    text = '<i a="b">|*x*[y](z)\n'
    results = [made.result(text, text, warnings=[text]), made.result(text * 2, "w", problems=[text])]
    assert "<i a" not in page_of(results, tmp_path)
    lines = (tmp_path / "report.md").read_text("utf-8")
    assert r'## \<i a="b"\>\|\*x\*[y]\(z)' in lines
    assert not re.search(r"(?<!\\)<i a", lines)


def test_markdown_can_leave_out_hosts_and_paths() -> None:
    run = made.result(warnings=["box-7 could not read /srv/private/body.data"])
    assert "/srv/private" in markdown.page(Report(series_of([run])))
    text = markdown.page(Report(series_of([run]), anonymous=True))
    assert "a host could not read body.data" in text
    assert not re.search("box-7|private|vdz", text)


def test_a_table_has_the_median_the_range_and_the_verdict() -> None:
    runs = [
        made.result(name, slower=times * step) for name, times in (("a", 1), ("b", 2)) for step in (1, 1, 1, 1, 1.1)
    ]
    text = markdown.table(Report(series_of(runs)).table("simple", ["client_cpu"]))
    assert text.replace("\N{EN DASH}", "-").replace("\N{MULTIPLICATION SIGN}", "x").splitlines() == [
        "| system | client CPU<br>s per million |",
        "|---|--:|",
        "| a<br>synced, 1 copy<br>5 runs | 10.00<br>10.00-11.00 |",
        "| b<br>synced, 1 copy<br>5 runs | 20.00<br>20.00-22.00<br>x2.00 [1.82-2.20]<br>**worse** |",
    ]


def test_the_csv_begins_with_the_java_benchmarks_columns(tmp_path) -> None:
    made.java_file(tmp_path / "a.json", rates=[0.0, 100.0, 200.0])
    written(tmp_path, [made.result(message_size=100), made.result("other", problems=["failed"])])
    write_report(tmp_path, tmp_path / "out")
    assert (tmp_path / "out" / "results.csv").read_text().splitlines() == [
        "topics,partitions,message-size,producers-per-topic,consumers-per-topic,prod-rate-min,prod-rate-avg,"
        "prod-rate-std-dev,prod-rate-max,con-rate-min,con-rate-avg,con-rate-std-dev,con-rate-max,"
        "system,workload,durability,syncs-per-message,client-settings,warnings",
        '1,1,100,1,1,1000,1000,0,1000,1000,1000,0,1000,oms,simple,"synced, 1 copy",unknown,,',
        "1,16,1024,2,3,100,100,81.65,200,100,100,81.65,200,Kafka,java,unknown,unknown,,",
    ]


def test_a_warning_marks_the_figures_of_its_system_everywhere(tmp_path, capsys) -> None:
    results = [made.result("a"), made.result("b", slower=2, warnings=["other programs ran"])]
    conclude(results, str(written(tmp_path, results)))
    summary = capsys.readouterr().out
    compared = CliRunner().invoke(main, ["bench", "compare", f"{tmp_path}:a", f"{tmp_path}:b"]).output
    page, lines = ((tmp_path / name).read_text("utf-8") for name in ("report.html", "report.md"))
    for text in (summary, compared, page, lines):
        assert "6.00†" in text
        assert "3.00†" not in text
        assert "† b: other programs ran" in text.lower()
    assert page.count(' flagged"') * 2 == page.count("<rect")
    assert (tmp_path / "results.csv").read_text().count("other programs ran") == 1


def test_client_settings_and_syncs_stand_in_every_file(tmp_path) -> None:
    run = made.result()
    run.details.client, run.details.syncs_per_message = {"linger.ms": "5"}, 0.0000123
    write_report(written(tmp_path, [run]), tmp_path)
    for name in ("report.html", "report.md", "results.csv"):
        assert re.search(r"0\.000012\b.*linger\.ms=5", (tmp_path / name).read_text("utf-8"), re.DOTALL)


@pytest.mark.parametrize(("rate", "points"), [(30, 17), (100, 22), (4000, 38)])
def test_percentiles_end_where_the_messages_do(tmp_path, rate, points) -> None:
    page = page_of([made.result(publish_rate=rate, consume_rate=rate)], tmp_path)
    assert ("delivery p99<" in page) == (3 * rate >= 100)
    assert 1 + re.search(r'class="line s0" d="([^"]*)', page)[1].count("L") == points


def test_no_results_and_no_directory_are_errors(tmp_path) -> None:
    for nothing in (tmp_path, []):
        with pytest.raises(OMSRuntimeException, match="there is no result"):
            write_report(nothing, tmp_path)
    (tmp_path / "file").touch()
    with pytest.raises(OMSRuntimeException, match="the report cannot be written"):
        write_report([made.result()], tmp_path / "file")


@pytest.mark.parametrize("values", [[1], [0.001, 0.001], [0.3, 7], [999, 1000], [0.02, 45_000], [3e6, 6.1e6]])
def test_axes_hold_their_values_with_few_ticks(values) -> None:
    for axis in (svg.linear(values), svg.logarithmic(values)):
        assert 2 <= len(set(axis.ticks.values())) == len(axis.ticks) <= 10
        assert all(0 <= axis.share(value) <= 1.01 for value in values)


@pytest.mark.system("chromium")
def test_a_large_report_fits_a_desktop_and_a_phone_without_network_or_script(browser, tmp_path) -> None:  # noqa: F811
    results = [
        run
        for number, kind in enumerate([*made.RATES] * 3)
        for at, system in enumerate(SYSTEMS)
        for run in repeats(5, system, f"{kind} {number}", kind=kind, slower=1.35 ** (at * 7 % 11 - 1), periods=20)
    ]
    results.append(made.result("kafka://" + "long" * 30, "search 2", kind="search", problems=["stall " * 20]))
    path, papers = write_report(results, tmp_path), set()
    for name, width, scheme in (("desktop", 1280, "light"), ("phone", 375, "dark")):
        with browser.new_context(viewport={"width": width, "height": 900}, color_scheme=scheme) as context:
            page, events = context.new_page(), []
            page.on("request", lambda request, events=events: events.append(request.url))
            page.on("console", lambda message, events=events: events.append(message.text))
            page.goto(path.as_uri())
            page.screenshot(path=ROOT / "build" / "benchmark" / f"{name}.png")
            assert page.locator("script").count() == 0
            assert page.evaluate("document.documentElement.scrollWidth") == width
            assert page.locator(".failures").bounding_box()["y"] < 200
            assert page.locator("#workload-1 figure > svg").first.bounding_box()["width"] >= 300
            papers.add(page.evaluate("getComputedStyle(document.body).backgroundColor"))
            assert events == [path.as_uri()]
    assert len(papers) == 2
