"""Runs the build tools and programs of other languages."""

import os
import subprocess
from pathlib import Path

from openmessaging.testing.servers.java import QUICK_START, JavaServer

HERE = Path(__file__).parent


class JavaLibraries(JavaServer):
    """The jars that the tests in Java use. They are fetched and cached like those of a server."""

    name = "languages"
    artifacts = (
        "io.cloudevents:cloudevents-http-basic:5.1.0",
        "io.cloudevents:cloudevents-json-jackson:5.1.0",
        "org.junit.platform:junit-platform-console-standalone:6.1.3",
    )


def run(*command: str | Path, cwd: Path | None = None, **variables: str) -> str:
    """Run a command with more environment variables, and return its output. It has to succeed."""
    environment = os.environ | {"MAVEN_OPTS": " ".join(QUICK_START)} | variables
    done = subprocess.run(command, cwd=cwd, env=environment, stdin=subprocess.DEVNULL, capture_output=True, text=True)

    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def compile_java(source: Path, folder: Path, *libraries: str) -> list[str]:
    """Compile a file into a folder, and return the `java` command that finds its classes."""
    class_path = os.pathsep.join([str(folder), *libraries, *JavaLibraries.class_path()])
    jvm_options = [f"-J{option}" for option in QUICK_START]
    run("javac", *jvm_options, "-encoding", "UTF-8", "-cp", class_path, "-d", folder, source)

    return ["java", *QUICK_START, "-Dfile.encoding=UTF-8", "-cp", class_path]
