"""The programs of the clients, as `make clients` builds them: with the race detector, or with sanitizers."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from openmessaging.conformance.kit import Kit
from openmessaging.conformance.systems import System

ROOT = Path(__file__).parents[2]
BUILT = ROOT / "build" / "clients"
CLIENTS = ("go", "cpp")
LANGUAGES = ("python", *CLIENTS)


def program(language: str, name: str) -> str:
    return str(BUILT / language / f"{name}-checked")


def adapter(language: str) -> list[str] | None:
    return None if language == "python" else [program(language, "adapter")]


@asynccontextmanager
async def client(language: str, url: str) -> AsyncIterator[Kit]:
    """A client in a language, driven through its adapter."""
    system = System(url, adapter=adapter(language))
    implementation = await system.implementation()
    try:
        kit = Kit(implementation, system, await implementation.perform("connect", {}), language)
        yield kit
        await kit.close()
    finally:
        await implementation.close()
