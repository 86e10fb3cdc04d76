"""Translation of Kafka errors into OMS errors."""

from __future__ import annotations

from confluent_kafka import KafkaError, KafkaException

from openmessaging.model.errors import Code, ErrorKind, OMSRuntimeException, OMSUnsupportException, error

_LOST = "Send it again; the broker may have lost what it confirmed before: check its log"
_ASSIGNOR = (
    "Its consumers use another assignment strategy or protocol: stop them first, or match them with "
    '"partition.assignment.strategy" or "group.protocol" in KAFKA_SETTINGS'
)
_TOPIC_RIGHTS = "Grant the permission on the topic: WRITE to send, READ to receive"
_UNREACHABLE = Code.SERVICE_NOT_AVAILABLE, "Try again when Kafka answers"
_PASSING = Code.SERVICE_NOT_AVAILABLE, "Try again in a moment"
_ABORTED = "The brokers have aborted the transaction, as they do after a timeout. Try again"
TRANSACTION_RIGHTS = (
    'Grant WRITE on transactional ids that begin with oms-, or with "transactional.id" of KAFKA_SETTINGS'
)
IF_NO_TRANSACTIONS = "If this service has no transactions, add transactions=false to the URL"
IF_NO_IDEMPOTENCE = "If this service has no idempotent producers, add idempotence=false to the URL"
IF_NO_CONFIGS = "If this service never shows configs, add describe_configs=false to the URL"
UNANSWERED = (Code.REQUEST_TIMEOUT, Code.SERVICE_NOT_AVAILABLE)
_NOT_OFFERED = (KafkaError._UNSUPPORTED_FEATURE, KafkaError.UNSUPPORTED_VERSION)
_CODES: dict[int, tuple[int, str]] = {
    KafkaError.UNKNOWN_TOPIC_OR_PART: (Code.DESTINATION_NOT_FOUND, "Create the queue"),
    KafkaError._UNKNOWN_TOPIC: (Code.DESTINATION_NOT_FOUND, "Create the queue"),
    KafkaError._UNKNOWN_PARTITION: (Code.DESTINATION_NOT_FOUND, "Check the queue's partition count"),
    KafkaError.TOPIC_ALREADY_EXISTS: (Code.DESTINATION_ALREADY_EXISTS, "Use another name"),
    KafkaError.MSG_SIZE_TOO_LARGE: (
        Code.MESSAGE_BODY_TOO_LARGE,
        "Send a reference to it instead, or raise the topic's max.message.bytes",
    ),
    KafkaError.RECORD_LIST_TOO_LARGE: (Code.MESSAGE_BODY_TOO_LARGE, "Send fewer messages at a time"),
    KafkaError.INVALID_MSG_SIZE: (Code.MESSAGE_BODY_TOO_LARGE, "Send a reference to it instead"),
    KafkaError.TOPIC_AUTHORIZATION_FAILED: (Code.FORBIDDEN, _TOPIC_RIGHTS),
    KafkaError.GROUP_AUTHORIZATION_FAILED: (Code.FORBIDDEN, "Grant READ on the group"),
    KafkaError.CLUSTER_AUTHORIZATION_FAILED: (Code.FORBIDDEN, "Request permission"),
    KafkaError.TRANSACTIONAL_ID_AUTHORIZATION_FAILED: (Code.FORBIDDEN, TRANSACTION_RIGHTS),
    KafkaError.SASL_AUTHENTICATION_FAILED: (Code.UNAUTHORIZED, "Check ACCOUNT_ID and ACCOUNT_KEY"),
    KafkaError._AUTHENTICATION: (Code.UNAUTHORIZED, "Check ACCOUNT_ID and ACCOUNT_KEY"),
    KafkaError._TIMED_OUT: (Code.REQUEST_TIMEOUT, "The call may have taken effect anyway"),
    KafkaError._MSG_TIMED_OUT: (Code.REQUEST_TIMEOUT, "It may have been stored anyway"),
    KafkaError._TIMED_OUT_QUEUE: _UNREACHABLE,
    KafkaError.REQUEST_TIMED_OUT: (Code.REQUEST_TIMEOUT, "It may have been stored anyway"),
    KafkaError._TRANSPORT: _UNREACHABLE,
    KafkaError._ALL_BROKERS_DOWN: _UNREACHABLE,
    KafkaError._DESTROY_BROKER: _UNREACHABLE,
    KafkaError.NOT_LEADER_FOR_PARTITION: _PASSING,
    KafkaError.LEADER_NOT_AVAILABLE: _PASSING,
    KafkaError.FENCED_LEADER_EPOCH: _PASSING,
    KafkaError.UNKNOWN_LEADER_EPOCH: _PASSING,
    KafkaError.BROKER_NOT_AVAILABLE: _PASSING,
    KafkaError.COORDINATOR_NOT_AVAILABLE: _PASSING,
    KafkaError.COORDINATOR_LOAD_IN_PROGRESS: _PASSING,
    KafkaError.NOT_COORDINATOR: _PASSING,
    KafkaError._WAIT_COORD: _PASSING,
    KafkaError._NOENT: _PASSING,  # partitions without a leader
    KafkaError._RESOLVE: (Code.SERVICE_NOT_AVAILABLE, "Check the host's name"),
    KafkaError._QUEUE_FULL: (Code.STORAGE_SERVICE_BUSY, "Wait for earlier sends to finish"),
    KafkaError.INVALID_CONFIG: (Code.BAD_PARAMETER, "Give settings that Kafka accepts"),
    KafkaError.INVALID_REQUEST: (Code.BAD_PARAMETER, "Give settings that this service accepts"),
    KafkaError.POLICY_VIOLATION: (Code.BAD_PARAMETER, "Give settings that the cluster's policy allows"),
    KafkaError.TOPIC_EXCEPTION: (
        Code.BAD_PARAMETER,
        "Use another name: Kafka does not tell `.` from `_` in names of topics",
    ),
    KafkaError._INVALID_ARG: (Code.BAD_PARAMETER, "Give settings that Kafka accepts"),
    KafkaError.INVALID_PARTITIONS: (Code.BAD_PARAMETER, "Give a number that Kafka accepts"),
    KafkaError.INVALID_REPLICATION_FACTOR: (Code.BAD_PARAMETER, "Give a number that the cluster has brokers for"),
    KafkaError.INVALID_RECORD: (Code.BAD_REQUEST, "A message of a compacted queue needs a key"),
    KafkaError.GROUP_ID_NOT_FOUND: (Code.DESTINATION_NOT_FOUND, "List the groups"),
    KafkaError.INCONSISTENT_GROUP_PROTOCOL: (Code.BAD_REQUEST, _ASSIGNOR),
    KafkaError.NON_EMPTY_GROUP: (Code.BAD_REQUEST, "Stop its consumers first"),
    KafkaError.UNKNOWN_MEMBER_ID: (Code.BAD_PARAMETER, "Its partition went to another consumer, which gets it again"),
    KafkaError.ILLEGAL_GENERATION: (Code.BAD_PARAMETER, "Its partition went to another consumer, which gets it again"),
    KafkaError.FENCED_INSTANCE_ID: (Code.CONSUMER_ID_ALREADY_EXISTS, "Give each process its own group.instance.id"),
    KafkaError._FENCED: (Code.SERVICE_NOT_AVAILABLE, _ABORTED),
    KafkaError.PRODUCER_FENCED: (Code.SERVICE_NOT_AVAILABLE, _ABORTED),
    KafkaError.INVALID_PRODUCER_EPOCH: (Code.SERVICE_NOT_AVAILABLE, _ABORTED),
    KafkaError.INVALID_PRODUCER_ID_MAPPING: (Code.SERVICE_NOT_AVAILABLE, _ABORTED),
    KafkaError.INVALID_TXN_STATE: (Code.SERVICE_NOT_AVAILABLE, _ABORTED),
    KafkaError.OUT_OF_ORDER_SEQUENCE_NUMBER: (Code.SERVICE_NOT_AVAILABLE, _LOST),
    KafkaError.UNKNOWN_PRODUCER_ID: (Code.SERVICE_NOT_AVAILABLE, _LOST),
    KafkaError._FATAL: (Code.SERVICE_NOT_AVAILABLE, _LOST),
    KafkaError._PURGE_QUEUE: (Code.SERVICE_NOT_AVAILABLE, _LOST),
    KafkaError._PURGE_INFLIGHT: (Code.REQUEST_TIMEOUT, "It may have been stored anyway"),
    KafkaError.KAFKA_STORAGE_ERROR: (Code.STORAGE_SERVICE_ERROR, "Check the broker's disk"),
    KafkaError.NOT_ENOUGH_REPLICAS: (Code.SERVICE_NOT_AVAILABLE, "Wait for replicas"),
    KafkaError.NOT_ENOUGH_REPLICAS_AFTER_APPEND: (Code.REQUEST_TIMEOUT, "It may have been stored anyway"),
}


def translate_error(failure: KafkaError | KafkaException, what: str = "", right: str = "") -> OMSRuntimeException:
    """Translate a Kafka error. `what` names the queue or group, and `right` the one that the request needs on it."""
    cause = failure if isinstance(failure, KafkaException) else KafkaException(failure)
    said: KafkaError = cause.args[0]
    number = said.code()
    if number == KafkaError._FATAL and "group.instance.id" in said.str():  # only its text has the cause
        number = KafkaError.FENCED_INSTANCE_ID
    unlisted = _PASSING if is_retriable(said) else (Code.SERVER_ERROR, "Check the broker's log")
    code, step = _CODES.get(number, unlisted)
    if right and number == KafkaError.TOPIC_AUTHORIZATION_FAILED:
        step = f"Grant {right} on the topic"

    reason = f"{what}: {said.str()}" if what else said.str()
    found = error(code, reason, next_step=step, kind=_KINDS.get(number))
    if number in _NOT_OFFERED:
        step = "These brokers do not offer that request. Use the service's own console or tools"
        found = OMSUnsupportException(Code.BAD_REQUEST, reason, next_step=step)
    found.__cause__ = cause
    return found


def kafka_code(failure: OMSRuntimeException) -> int | None:
    """Return the code of the Kafka error from which an error was translated, if any."""
    cause = failure.__cause__
    return cause.args[0].code() if isinstance(cause, KafkaException) else None


def is_refused_login(failure: KafkaError) -> bool:
    """Return whether a broker has refused a login. The client uses the same code for one that an outage cut short."""
    return failure.code() == KafkaError._AUTHENTICATION and "Local: " not in failure.str()


def is_retriable(failure: KafkaError) -> bool:
    """Whether a retry may succeed, as after a coordinator change or a broker restart."""
    return failure.retriable() or failure.code() in _RETRIABLE


def is_passing(failure: KafkaError) -> bool:
    """Whether a commit error is transient. After a rebalance the retry succeeds, or the partition is found to be
    lost."""
    return is_retriable(failure) or failure.code() in REJOINING


_STALE_MEMBER_EPOCH = 113
REJOINING = frozenset((KafkaError.ILLEGAL_GENERATION, KafkaError.UNKNOWN_MEMBER_ID, _STALE_MEMBER_EPOCH))
"""The errors that a member gets during a rebalance, or when it must rejoin."""
_KINDS = dict.fromkeys(REJOINING, ErrorKind.REBALANCED) | {KafkaError.FENCED_INSTANCE_ID: ErrorKind.FENCED}

IGNORED = frozenset((KafkaError.GROUP_AUTHORIZATION_FAILED,))
"""Errors about the placeholder `group.id` of a client that never joins a group."""

_RETRIABLE = frozenset(
    (
        KafkaError._TRANSPORT,
        KafkaError._TIMED_OUT,
        KafkaError._WAIT_COORD,
        KafkaError._ALL_BROKERS_DOWN,
        KafkaError._DESTROY_BROKER,
        KafkaError._IN_PROGRESS,
        KafkaError.COORDINATOR_LOAD_IN_PROGRESS,
        KafkaError.COORDINATOR_NOT_AVAILABLE,
        KafkaError.NOT_COORDINATOR,
        KafkaError.REBALANCE_IN_PROGRESS,
        KafkaError.UNSTABLE_OFFSET_COMMIT,
        _STALE_MEMBER_EPOCH,
        KafkaError.REQUEST_TIMED_OUT,
        KafkaError.LEADER_NOT_AVAILABLE,
        KafkaError.NOT_LEADER_FOR_PARTITION,
        KafkaError.FENCED_LEADER_EPOCH,
        KafkaError.UNKNOWN_LEADER_EPOCH,
    )
)
