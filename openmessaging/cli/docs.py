"""`oms docs`."""

from __future__ import annotations

import click


@click.command("docs")
@click.argument("target", metavar="MODULE:APP")
@click.option("--json", "kind", flag_value="json", default=True, help="Write JSON (the default).")
@click.option("--yaml", "kind", flag_value="yaml", help="Write YAML.")
@click.option("--html", "kind", flag_value="html", help="Write a single HTML page.")
@click.option("--output", "-o", type=click.Path(dir_okay=False), help="File to write to; default: standard output.")
def command(target: str, kind: str, output: str | None) -> None:
    """Write the AsyncAPI 3.0 document of an app. The app is not started."""
    import json

    from openmessaging.app.describe.asyncapi import document
    from openmessaging.app.describe.page import page
    from openmessaging.app.loader import load

    found = document(load(target))
    if kind == "html":
        text = page(found)
    elif kind == "yaml":
        text = _yaml(found)
    else:
        text = json.dumps(found, indent=2, ensure_ascii=False) + "\n"
    if output is None:
        click.echo(text, nl=False)
    else:
        with open(output, "w", encoding="utf-8") as file:
            file.write(text)


def _yaml(found: object) -> str:
    try:
        import yaml
    except ImportError as cause:
        raise click.ClickException("YAML needs `pip install pyyaml`; JSON is valid YAML, too") from cause
    return str(yaml.safe_dump(found, sort_keys=False, allow_unicode=True))
