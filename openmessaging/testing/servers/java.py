"""Java servers. Their artifacts are fetched once with Maven into the user's cache directory."""

from __future__ import annotations

import hashlib
import os
import shutil
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import ClassVar

import platformdirs

from openmessaging.testing.servers.server import Missing, Server

PLUGIN = "org.apache.maven.plugins:maven-dependency-plugin:3.8.1"
"""Pinned, because the default version depends on Maven's."""
POM = """<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>openmessaging</groupId>
  <artifactId>server</artifactId>
  <version>1</version>
  <packaging>pom</packaging>
  <dependencies>
{dependencies}
  </dependencies>
</project>
"""
DEPENDENCY = "    <dependency><groupId>{}</groupId><artifactId>{}</artifactId><version>{}</version></dependency>"
FETCH_SECONDS = 900
QUICK_START = ["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Xshare:auto", "-Djava.net.preferIPv4Stack=true"]
PRODUCTION = ["-XX:+UseG1GC", "-Djava.net.preferIPv4Stack=true"]
"""Java's full compiler and its usual collector, which it would not choose itself on a small machine."""


class JavaServer(Server):
    """A server started with `java`. Subclasses set `artifacts` and `memory`."""

    artifacts: ClassVar[tuple[str, ...]]
    """`group:artifact:version` of jars that are fetched with all that they need; with `:type:classifier` an archive,
    which is fetched alone and unpacked."""
    memory: ClassVar[tuple[str, ...]]
    """The limits of the heap, as options of Java."""
    tuning: ClassVar[Sequence[str]] = QUICK_START
    """The options for Java's compiler and collector."""
    ready_within: ClassVar[float] = 120.0
    programs: ClassVar[Mapping[str, str]] = {
        "java": "apt-get install default-jre-headless",
        "mvn": "apt-get install maven",
    }

    @classmethod
    def home(cls) -> Path:
        """The cache directory for this version of the artifacts."""
        key = hashlib.sha256("\n".join(cls.artifacts).encode()).hexdigest()[:16]
        return platformdirs.user_cache_path("openmessaging") / "servers" / f"{cls.name}-{key}"

    @classmethod
    def require(cls) -> None:
        """Check for Java, and for Maven unless the artifacts are cached."""
        cls.program("java")
        if not cls.home().exists():
            cls.program("mvn")

    @classmethod
    def fetched(cls) -> Path:
        """The directory of the artifacts, fetched on first use. Raises Missing."""
        home = cls.home()
        if home.exists():
            return home
        home.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix="part-", dir=home.parent) as part:
            cls._fetch(Path(part))
            try:
                (Path(part) / "parts").rename(home)
            except OSError:  # another process fetched them first
                if not home.exists():
                    raise
        return home

    @classmethod
    def _fetch(cls, work: Path) -> None:
        parts = work / "parts"
        parts.mkdir()
        jars = [artifact.split(":") for artifact in cls.artifacts if artifact.count(":") == 2]
        if jars:
            pom = work / "pom.xml"
            pom.write_text(POM.format(dependencies="\n".join(DEPENDENCY.format(*jar) for jar in jars)))
            cls._maven("copy-dependencies", "-f", str(pom), "-DincludeScope=runtime", f"-DoutputDirectory={parts}")
        for archive in (artifact for artifact in cls.artifacts if artifact.count(":") > 2):
            cls._maven("copy", f"-Dartifact={archive}", f"-DoutputDirectory={work}")
            for packed in work.glob("*.zip"):
                shutil.unpack_archive(packed, parts)
            for packed in work.glob("*.tar.gz"):
                shutil.unpack_archive(packed, parts, filter="data")

    @classmethod
    def _maven(cls, goal: str, *options: str) -> None:
        command = [cls.program("mvn"), "-B", "-q", f"{PLUGIN}:{goal}", *options]
        try:
            subprocess.run(command, check=True, capture_output=True, timeout=FETCH_SECONDS, text=True)  # noqa: S603
        except subprocess.CalledProcessError as error:
            raise Missing(f"{cls.name} could not be fetched with Maven: {error.stdout[-500:]}") from None
        except subprocess.TimeoutExpired:
            raise Missing(f"{cls.name} could not be fetched with Maven in {FETCH_SECONDS} s") from None

    def java(self, main: str, *arguments: str, options: Sequence[str] = ()) -> list[str]:
        """The command that runs a class, with the server's folder before the jars on the class path."""
        classes = os.pathsep.join([str(self.folder), *self.class_path()])
        options = [f"-Djava.io.tmpdir={self.folder}", *options]  # a killed one leaves its unpacked native libraries
        return [self.program("java"), *self.tuning, *self.memory, *options, "-cp", classes, main, *arguments]

    @classmethod
    def java_version(cls) -> str:
        """The name and version of the Java that runs it."""
        told = subprocess.run([cls.program("java"), "--version"], capture_output=True, text=True, check=False)  # noqa: S603
        return told.stdout.partition("\n")[0]

    @classmethod
    def class_path(cls) -> list[str]:
        """The entries of the Java class path."""
        return [f"{cls.fetched()}/*"]
