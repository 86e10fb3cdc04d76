"""The URL with all options that an app lacks, and the problems that show only once it has them.

An option can bring new needs: with `streams=true`, an account must be able to create the queues of results. So the app
is checked again with the advised options, until no further one is advised.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Iterator, Sequence

from msgspec.structs import replace

from openmessaging.app.describe.feature_calls import Hint
from openmessaging.model.driver.checking import Advice, Problem
from openmessaging.model.errors import OMSRuntimeException
from openmessaging.model.passwords import hide_account_passwords

_EMULATION = re.compile(r"""emulate=\[?['"]?([a-z-]+(?:,[a-z-]+)*)""")
_OPTION = re.compile(r"[Aa]dd (?!emulate=)(\w+=\w+) to the URL")


async def with_working_url(
    url: str, problems: Sequence[Problem], check: Callable[[str], Awaitable[list[Problem]]]
) -> list[Problem]:
    """Return the problems of a URL, those that remain with the advised options, and last the URL that has them.

    `check` lists the app's problems on another URL.
    """
    found, latest = list(problems), problems
    seen = set(problems)
    options: list[str] = []

    while more := [option for option in dict.fromkeys(_advised_options(latest)) if option not in options]:
        options += more
        try:
            latest = await check(_with_options(url, options))
        except OMSRuntimeException:  # The system refuses an option, or is away.
            return found

        added = _with_options("", options).removeprefix("?")
        found += [replace(each, reason=f"{each.reason} (with {added})") for each in latest if each not in seen]
        seen.update(latest)

    have_options_helped = any(each not in latest for each in problems)
    if not have_options_helped:
        return list(problems)

    step = f"Use {hide_account_passwords(_with_options(url, options))}"
    if any(each.fatal for each in latest):
        return [*found, Advice("one URL has all these options, but errors remain that no option cures", step)]
    return [*found, Advice("one URL has all these options, and the app can run on it", step)]


def _advised_options(problems: Sequence[Problem]) -> Iterator[str]:
    """Yield the options that keep the app from failing. Those that only strengthen a guarantee are left to the user."""
    for problem in problems:
        if not problem.fatal and not isinstance(problem, Hint):
            continue

        if option := _OPTION.search(problem.next_step):
            yield option[1]
        elif emulations := _EMULATION.search(problem.next_step):
            yield from (f"emulate={name}" for name in emulations[1].split(","))


def _with_options(url: str, options: Sequence[str]) -> str:
    """Return a URL with options of the form NAME=VALUE. They replace its own, but the values of `emulate` add up."""
    address, _, query = url.partition("?")

    values: dict[str, str] = {}
    for option in filter(None, [*query.split("&"), *options]):
        name, _, value = option.partition("=")
        values[name] = f"{values[name]},{value}" if name == "emulate" and name in values else value

    return f"{address}?{'&'.join(f'{name}={value}' for name, value in values.items())}"
