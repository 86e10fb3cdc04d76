"""`oms check`."""

from __future__ import annotations

import asyncio

import click

from openmessaging.cli.failure import FAILED
from openmessaging.cli.options import app_url_option, json_option, load_app
from openmessaging.cli.output import escape_controls, print_json


@click.command("check")
@click.argument("target", metavar="MODULE:APP")
@app_url_option
@click.option("--strict", is_flag=True, help="Fail for warnings too.")
@json_option
def command(target: str, url: str | None, strict: bool, as_json: bool) -> int:
    """List all that an app lacks on a system, without starting it: features, rights and guarantees.

    An error means that the app cannot work there. A warning means a weaker guarantee, or a call in the app's modules
    that seems to need a missing feature. Nothing is created or changed. The exit code is 1 if there is an error.

    \b
    oms check shop:app --url 'kafka://a,b,c?emulate=all'
    """
    app = load_app(target, url)
    problems = sorted(asyncio.run(app.check()), key=lambda each: not each.fatal)
    errors = sum(each.fatal for each in problems)
    if as_json:
        print_json({"url": app.url, "runs": not errors, "problems": problems})
    else:
        for each in problems:
            print(f"{'error  ' if each.fatal else 'warning'}  {escape_controls(each.reason)}")
            print(f"         {escape_controls(each.next_step)}")
        verdict = "cannot run" if errors else "can run"
        print(f"{target} {verdict} on {app.url}: {errors} error(s), {len(problems) - errors} warning(s)")
    return FAILED if errors or (strict and problems) else 0
