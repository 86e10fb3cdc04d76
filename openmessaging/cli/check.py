"""`oms check`."""

from __future__ import annotations

import asyncio

import click

from openmessaging.cli.failure import FAILED
from openmessaging.cli.options import app_url_option, json_option, load_app
from openmessaging.cli.output import escape_controls, print_json
from openmessaging.model.passwords import hide_account_passwords


@click.command("check")
@click.argument("target", metavar="MODULE:APP")
@app_url_option
@click.option("--strict", is_flag=True, help="Fail for warnings too, and if anything was not checked.")
@json_option
def command(target: str, url: str | None, strict: bool, as_json: bool) -> int:
    """Check that a system has the features, permissions and guarantees that an app needs.

    The app is not started, and nothing is created or changed.

    An error means that the app cannot work on this system. A warning means a weaker guarantee, or a call in the app's
    modules that seems to need a missing feature. A check that timed out or could not run is listed as `not checked`.
    The exit code is 1 if there is an error. Advice never changes the exit code. If options of the URL would
    help, the app is also checked with them, and the last advice is the URL that has them all.

    \b
    oms check shop:app --url kafka://a,b,c
    """
    from openmessaging.model.driver.checking import Advice, NotChecked, Problem
    from openmessaging.tasks.restriction import restriction_advice

    app = load_app(target, url)
    found = asyncio.run(app.check())

    advice: list[Problem] = [each for each in found if isinstance(each, Advice)]
    if restriction := restriction_advice(app.tasks):
        advice.insert(0, restriction)  # The URL that would work stays last.

    problems = [each for each in found if each not in advice]
    problems.sort(key=lambda each: (not each.fatal, isinstance(each, NotChecked)))
    errors, unchecked = sum(each.fatal for each in problems), sum(isinstance(each, NotChecked) for each in problems)
    runs = None if unchecked and not errors else not errors
    shown_url = hide_account_passwords(app.url)

    if as_json:
        report = {"url": shown_url, "runs": runs, "not_checked": unchecked, "problems": problems}
        if advice:
            report["advice"] = advice
        print_json(report)
    else:
        for each in problems:
            kind = "error" if each.fatal else "unknown" if isinstance(each, NotChecked) else "warning"
            print(f"{kind:7}  {escape_controls(each.reason)}")
            print(f"         {escape_controls(each.next_step)}")
        for each in advice:
            print(f"advice   {escape_controls(each.reason)}")
            print(f"         {escape_controls(each.next_step)}")

        verdict = {True: "can run", False: "cannot run", None: "was not fully checked"}[runs]
        counts = f"{errors} error(s), {len(problems) - errors - unchecked} warning(s)"
        print(f"{target} {verdict} on {shown_url}: {counts}" + (f", {unchecked} not checked" if unchecked else ""))
    return FAILED if errors or (strict and problems) else 0
