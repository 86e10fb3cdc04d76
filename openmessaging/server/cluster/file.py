"""The cluster file: the nodes' addresses and shared settings, and the checks that they can work safely."""

from __future__ import annotations

import os
import re
import ssl
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Annotated

import msgspec
from msgspec.structs import replace

from openmessaging.endpoint.security import Security
from openmessaging.ledger.config import ELECTION_TIMEOUT, ClusterConfig
from openmessaging.model.access_point import is_loopback
from openmessaging.model.errors import OMSRuntimeException, bad_argument
from openmessaging.server.config import PREFIX, Config, ListenSection, address, join_address, listed, parse_toml
from openmessaging.system.text import decoded

MIN_SECRET_BYTES = 32
_NAME = re.compile(r"[A-Za-z0-9][\w.-]{0,63}", re.ASCII)
_MAKE_ONE = "Make one and copy it to all nodes: (umask 077; openssl rand -hex 32 > cluster.secret)"


class NodeAddresses(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Where others reach a node, each as HOST:PORT. `http` and `kafka` are optional; `kafka` may list several."""

    peer: str = ""
    tcp: str = ""
    http: str = ""
    kafka: str = ""

    def checked(self, node: str) -> NodeAddresses:
        """Return the addresses in full form.

        Raises OMSRuntimeException (`Code.BAD_PARAMETER`) for an invalid name or address.
        """
        if not _NAME.fullmatch(node):
            raise _invalid("nodes", f"{node!r:.80} is not a node's name", "Use up to 64 letters, digits, `.`, `-`, `_`")
        return NodeAddresses(
            _dialable(f"nodes.{node}.peer", self.peer),
            _dialable(f"nodes.{node}.tcp", self.tcp),
            self.http and _dialable(f"nodes.{node}.http", self.http),
            ",".join(_dialable(f"nodes.{node}.kafka", each) for each in listed(self.kafka)),
        )

    @property
    def details(self) -> dict[str, str]:
        """The addresses for clients, as they are stored with the membership."""
        return {"tcp": self.tcp, "http": self.http}


class ClusterFile(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The contents of a cluster file; see `docs/how-to/cluster.md`."""

    name: Annotated[str, msgspec.Meta(min_length=1, max_length=255)]
    nodes: Annotated[dict[str, NodeAddresses], msgspec.Meta(min_length=1)]
    secret_file: str = ""
    authority_file: str = ""
    preferred: tuple[str, ...] = ()
    election_timeout: Annotated[float, msgspec.Meta(ge=0.05, le=120)] = ELECTION_TIMEOUT

    def addresses_of(self, node: str) -> NodeAddresses:
        """Return a node's addresses. Raises OMSRuntimeException (`Code.BAD_PARAMETER`) if it is not listed."""
        if node not in self.nodes:
            reason = f"the cluster file has no [nodes.{node}]" if node else "--node is missing"
            raise bad_argument(reason, next_step=f"Name one of: {', '.join(self.nodes)}", field="node")
        return self.nodes[node]

    def for_ledger(self) -> ClusterConfig:
        """Return the settings of the replicated log."""
        peers = {node: each.peer for node, each in self.nodes.items()}
        details = {node: each.details for node, each in self.nodes.items()}
        return ClusterConfig(self.name, peers, self.preferred, self.election_timeout, details)

    def applied_to(self, config: Config) -> Config:
        """Fill in the listen addresses that `config` leaves open.

        Raises OMSRuntimeException (`Code.BAD_PARAMETER`) for a conflict.
        """
        own = self.addresses_of(config.cluster.node)
        if config.store.flush != "always":
            raise _invalid("store.flush", "a cluster confirms only what a majority has synced", "Leave the option out")
        if config.store.path.startswith("oms:memory:"):
            raise _invalid("store.path", "a node must remember its log and its votes", "Give a directory")
        if config.kafka.advertise or (config.kafka.listen and not own.kafka):
            option = "kafka.advertise" if config.kafka.advertise else "kafka.listen"
            step = 'Leave the option out, and give each node kafka = "HOST:PORT" in the cluster file'
            raise _invalid(option, "Kafka's clients must be told the addresses of all nodes", step)
        if len(listed(config.kafka.listen)) not in (0, count := len(listed(own.kafka))):
            reason = f"nodes.{config.cluster.node}.kafka has {count} address(es)"
            raise _invalid("kafka.listen", reason, "Write one HOST:PORT for each, in their order")
        tcp = own.tcp if config.listen.tcp == ListenSection().tcp else config.listen.tcp
        return replace(
            config,
            listen=replace(config.listen, tcp=tcp),
            http=replace(config.http, listen=config.http.listen or own.http),
            kafka=replace(config.kafka, listen=config.kafka.listen or own.kafka),
            cluster=replace(config.cluster, listen=_full("cluster.listen", config.cluster.listen or own.peer)),
        )

    def other_ports(self, config: Config) -> Iterator[str]:
        """Describe each port of this node that an option overrides. That is right only behind a port mapping."""
        node = config.cluster.node
        own = self.addresses_of(node)
        for option, bound, kind, named in (
            ("listen.tcp", config.listen.tcp, "tcp", own.tcp),
            ("http.listen", config.http.listen, "http", own.http),
            ("kafka.listen", config.kafka.listen, "kafka", own.kafka),
            ("cluster.listen", config.cluster.listen, "peer", own.peer),
        ):
            pairs = list(zip(map(address, listed(bound)), map(address, listed(named)), strict=False))
            if any(here[1] != there[1] for here, there in pairs):
                variable = PREFIX + option.replace(".", "_").upper()
                wanted = ",".join(join_address((here[0], there[1])) for here, there in pairs)
                yield (
                    f"{option} is {bound}, but others connect to {named} (nodes.{node}.{kind}). "
                    f"Unless that port is mapped to this one, set {variable}={wanted}"
                )

    def check_peer(self, peer: str, config: Config) -> None:
        """Raise OMSRuntimeException (`Code.BAD_PARAMETER`) if the log would go to or from another machine
        unprotected."""
        if is_loopback(address(peer)[0]):
            return
        if not self.secret_file:
            raise _invalid("secret_file", f"{peer} is not on loopback, and the nodes have no secret", _MAKE_ONE)
        if not (config.tls.certificate or config.security.allow_cleartext):
            step = "Set certificate and key in [tls]; or allow_cleartext in [security], if the network is trusted"
            raise _invalid("tls", f"{peer} is not on loopback, and there is no TLS", step)

    def secret(self, security: Security) -> bytes | None:
        """Read the secret with which nodes authenticate each other.

        Raises OMSRuntimeException (`Code.BAD_PARAMETER`).
        """
        path = self.secret_file
        if not path:
            if security.active:
                reason = "there are users, but without a secret any local program could pass for a node"
                raise _invalid("secret_file", reason, _MAKE_ONE)
            return None
        try:
            secret = Path(path).read_bytes().strip()
        except PermissionError as cause:
            step = f"Give it to the user that runs the server: chown USER {path}"
            raise _invalid("secret_file", f"{path} cannot be read: {cause.strerror}", step) from cause
        except OSError as cause:
            raise _invalid("secret_file", f"{path} cannot be read: {cause.strerror}", _MAKE_ONE) from cause
        if len(secret) < MIN_SECRET_BYTES:
            raise _invalid("secret_file", f"{path} has less than {MIN_SECRET_BYTES} characters", _MAKE_ONE)
        return secret

    def tls(self, config: Config, security: Security) -> tuple[ssl.SSLContext, Callable[[], ssl.SSLContext]] | None:
        """Return the context for accepting peers, and what gives the one for each dial. Both follow their files.

        Raises OMSRuntimeException (`Code.BAD_PARAMETER`).
        """
        accepting = security.tls(replace(config.tls, client_authority=""))  # the secret proves who dials
        return None if accepting is None else (accepting, security.authorities(self.authority_file))


def read_cluster_file(path: str) -> ClusterFile:
    """Read and check a cluster file. Paths in it are relative to it.

    Raises OMSRuntimeException (`Code.BAD_PARAMETER`).
    """
    try:
        text = decoded(Path(path).read_bytes(), path)
    except OSError as cause:
        raise _invalid("--cluster", f"{path} cannot be read: {cause.strerror}", "See docs/how-to/cluster.md") from cause
    file = parse_toml(text, path, ClusterFile, "docs/how-to/cluster.md")
    try:
        nodes = {node: each.checked(node) for node, each in file.nodes.items()}
        check_distinct(nodes)
        most = max(len(listed(each.kafka)) for each in nodes.values())
        for node in [node for node, each in nodes.items() if len(listed(each.kafka)) < most]:
            reason = "an address is missing" if nodes[node].kafka else "it is missing"
            raise _invalid(f"nodes.{node}.kafka", reason, "Give it to all nodes, since any may lead")
        for node in sorted(set(file.preferred) - nodes.keys()):
            raise _invalid("preferred", f"there is no node {node}", f"Name some of: {', '.join(nodes)}")
    except OMSRuntimeException as cause:
        raise cause.located(path) from None
    secret, authority = (
        each and os.path.join(os.path.dirname(path), each) for each in (file.secret_file, file.authority_file)
    )
    return replace(file, nodes=nodes, secret_file=secret, authority_file=authority)


def check_distinct(nodes: dict[str, NodeAddresses]) -> None:
    """Raise OMSRuntimeException (`Code.BAD_PARAMETER`) if an address is used twice."""
    used: dict[str, str] = {}
    for node, addresses in nodes.items():
        for kind, text in msgspec.structs.asdict(addresses).items():
            option = f"nodes.{node}.{kind}"
            for where in listed(text):
                if where in used:
                    raise _invalid(option, f"{where} is also {used[where]}", "Give each its own port")
                used[where] = option


def _full(option: str, text: str) -> str:
    try:
        return join_address(address(text))
    except ValueError as cause:
        raise _invalid(
            option, f"{text!r:.80} is not an address" if text else "it is missing", "Write HOST:PORT"
        ) from cause


def _dialable(option: str, text: str) -> str:
    full = _full(option, text)
    host, port = address(full)
    wildcard = not host.strip("0.:")
    if not port or wildcard or not re.fullmatch(r"[\w.:%-]+", host, re.ASCII):
        step = "Write the HOST:PORT that others connect to; --listen, --http and cluster.listen bind elsewhere"
        raise _invalid(option, f"nobody can connect to {text!r:.80}", step)
    return full


def _invalid(option: str, reason: str, step: str) -> OMSRuntimeException:
    return bad_argument(f"{option}: {reason}", next_step=step, field=option)
