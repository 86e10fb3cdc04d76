#!/bin/sh
# Rewrites the lock files: the newest versions within the bounds of pyproject.toml, for every supported Python.
set -eu
cd "$(dirname "$0")/.."
.venv/bin/uv pip compile pyproject.toml --group dev --all-extras --no-emit-package pyspark --no-emit-package py4j \
    --universal --python-version 3.14 --upgrade \
    --quiet --no-header --no-annotate --output-file requirements/dev.lock
# `make site` installs into the same environment, so shared packages keep the versions of dev.lock.
printf 'zensical\nmkdocstrings-python\nruff\n' | .venv/bin/uv pip compile - --constraint requirements/dev.lock \
    --universal --python-version 3.14 --upgrade --quiet --no-header --no-annotate --output-file requirements/site.lock
# `make spark` installs these into a directory of their own.
grep -o 'pyspark>=[^"]*' pyproject.toml | .venv/bin/uv pip compile - --constraint requirements/dev.lock \
    --universal --python-version 3.14 --upgrade --quiet --no-header --no-annotate --output-file requirements/spark.lock
# So does `scripts/install.sh lakes`.
printf 'deltalake\npyiceberg\npyiceberg-core\n' | .venv/bin/uv pip compile - --constraint requirements/dev.lock \
    --universal --python-version 3.14 --upgrade --quiet --no-header --no-annotate --output-file requirements/lakes.lock
