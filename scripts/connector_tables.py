"""The built-in connectors, transforms and converters as Markdown: what docs/reference/connectors/ shows."""

from __future__ import annotations

from collections.abc import Iterator

from markdown_tables import row

from openmessaging.connectors import plugins
from openmessaging.connectors.pipeline import Kind

MOST_REPEATED = 3
"""So few settings are quicker to read again than to look up under another connector."""


def connector_sections(kind: Kind) -> Iterator[str]:
    """Yield a section for each built-in plugin of a kind. Settings that several share are explained once."""
    part = _rows(plugins.find("transform", "cast"))["part"]
    earlier: dict[str, dict[str, str]] = {}

    for name in plugins.builtins(kind):
        plugin = plugins.find(kind, name)
        rows = _rows(plugin)
        notes = [plugin.description]

        if rows.get("part") == part:
            del rows["part"]
            notes.append("It takes `part`.")

        for other, other_rows in earlier.items():
            shared = [setting for setting in rows if rows[setting] == other_rows.get(setting)]
            if len(shared) > MOST_REPEATED:
                names = ", ".join(f"`{setting}`" for setting in shared)
                notes.append(f"It also has these settings of the [`{other}` {kind}](#{other}-{kind}): {names}.")
                rows = {setting: line for setting, line in rows.items() if setting not in shared}
        earlier[name] = rows

        yield f"## `{name}` {kind}\n\n{' '.join(notes)}\n"
        if rows:
            yield "| setting | type | default | meaning |\n|---|---|---|---|"
            yield from rows.values()
            yield ""


def _rows(plugin: plugins.Plugin) -> dict[str, str]:
    """Return the table's row for each setting, by name."""
    rows = {}
    for setting in plugin.settings.values():
        default = ""
        if setting.required:
            default = "required"
        elif setting.default_text:
            default = f"`{setting.default_text}`"

        kind = setting.type_text.replace("\t", "\\t")
        meaning = setting.doc[:1].upper() + setting.doc[1:]
        rows[setting.name] = row(f"`{setting.name}`", kind, default, meaning)

    return rows
