"""All FLoBC errors. The class of an error tells the caller how to react.

::

    FlobcError
    ├── RemoteProtocolError     a peer broke a rule: reject the record, count it and continue
    │   └── AuthenticationError no key that may send the record has signed it: blame no member
    ├── LocalProtocolError      this node was about to break a rule: stop before anything is published
    ├── PayloadFault            an update's payload breaks an objective rule: report the fault in a vote
    ├── TransientError          another process or service is not ready: retry after ``delay_s`` seconds
    │   └── StoreFullError      a store is full: delete old models, then retry
    ├── NotFoundError           this node does not have the requested data: ask another node
    ├── UsageError              the user asked for something impossible: print the message, exit with status 2
    │   ├── MissingExtraError   an optional package is not installed; also an ImportError
    │   ├── ParameterError      the value of one parameter cannot be applied
    │   ├── DecisionError       the user must choose how to go on: print the message and a command for each choice
    │   └── DataError           a file or data set is missing, unreadable or malformed
    │       └── VersionError    intact data needs another release: exit with status 5 if it is old, 6 if it is unknown
    └── VerificationError       a chain is invalid: print height and rule, exit with status 3
        └── IncompleteError     data for a check is missing: say which, exit with status 3
"""

import sysconfig
import traceback
from collections.abc import Mapping, Sequence
from typing import NamedTuple

MAX_QUOTED = 200
"""An error quotes at most this many characters of received data, because errors are written to logs."""


_SERVICES = ("flobc_explorer", "flobc_ledger", "flobc_site", "flobc_trainer", "flobc_validator")
PACKAGES = ("flobc", *_SERVICES)
"""The top-level packages of the project: the library and the services."""
_LIBRARIES = (__file__.removesuffix("errors.py"), sysconfig.get_path("stdlib"), "<")
"""Files whose names begin with one of these are not a user's own code. "<" stands for names such as ``<string>``."""


def find_own_code(error: BaseException) -> str | None:
    """Return the innermost line of a user's own code in an exception's traceback, as ``FILE:LINE``, or None."""
    for frame in reversed(traceback.extract_tb(error.__traceback__)):
        is_service = any(f"/{package}/" in frame.filename for package in _SERVICES)
        is_library = frame.filename.startswith(_LIBRARIES) or "site-packages" in frame.filename
        if not is_service and not is_library:
            return f"{frame.filename}:{frame.lineno}"
    return None


def describe_origin(error: BaseException) -> str:
    """Return an exception's type and message, and the line of the user's own code that caused it, if any."""
    one_line = " ".join(str(error).split())
    description = f"{type(error).__name__}: {one_line}"

    place = find_own_code(error)
    return description if place is None else f"{description}, {place}"


class FlobcError(Exception):
    """Root of every error that FLoBC raises on purpose."""

    def __reduce__(self) -> tuple[object, ...]:
        """Let the error pass between processes. Pickle would call ``__init__``, whose arguments differ by class."""
        return _restore, (type(self), self.args), vars(self)


def _restore(kind: type[FlobcError], args: tuple[object, ...]) -> FlobcError:
    return kind.__new__(kind, *args)


class ProtocolError(FlobcError):
    """A rule of ``spec/`` is broken.

    Attributes:
        rule: The rule's id, such as ``ROUND-8``.
        expected: What the rule requires, as a phrase that follows "expected".
        actual: What was found instead, cut to ``MAX_QUOTED`` characters.
    """

    def __init__(self, rule: str, expected: str, actual: str) -> None:
        actual = actual if len(actual) <= MAX_QUOTED else actual[:MAX_QUOTED] + "..."
        super().__init__(f"{rule}: expected {expected}, found {actual}")
        self.rule = rule
        self.expected = expected
        self.actual = actual


class RemoteProtocolError(ProtocolError):
    """A peer's bytes break a rule. The whole record is rejected and changes nothing."""


class AuthenticationError(RemoteProtocolError):
    """No key that may send a record has signed it, so any client may have written it.

    Attributes:
        claimed_sender: The key that the record names, if only its signature is wrong.
    """

    def __init__(self, rule: str, expected: str, actual: str, claimed_sender: bytes | None = None) -> None:
        super().__init__(rule, expected, actual)
        self.claimed_sender = claimed_sender


class LocalProtocolError(ProtocolError):
    """This node was about to break a rule, so it publishes nothing."""


class PayloadFault(FlobcError):
    """An update's payload breaks an objective rule.

    Attributes:
        code: The fault that validators vote for, as a lower-case name of ``flobc.protocol.messages.Fault``. It depends
            only on the signed bytes, so every honest validator finds the same code.
    """

    def __init__(self, code: str, message: str) -> None:
        super().__init__(f"{code}: {message}")
        self.code = code


class TransientError(FlobcError):
    """Something outside this process is not ready.

    Attributes:
        delay_s: The number of seconds after which a retry may succeed.
    """

    def __init__(self, message: str, delay_s: float) -> None:
        super().__init__(message)
        self.delay_s = delay_s


class StoreFullError(TransientError):
    """A store refused a write because the store is full."""


class NotFoundError(FlobcError):
    """This node does not have the requested data, or has deleted it."""


class UsageError(FlobcError):
    """The user asked for something impossible. The message says why, and what to do."""


class MissingExtraError(UsageError, ImportError):
    """An optional package is not installed. The message has the command that installs it."""


class ParameterError(UsageError):
    """The value of one parameter cannot be applied.

    Attributes:
        parameter: Its name, with which a reader of files finds the line of its key.
    """

    def __init__(self, parameter: str, sentence: str) -> None:
        super().__init__(sentence)
        self.parameter = parameter


class Choice(NamedTuple):
    """One way to go on: what it means, and the values that it gives to the command's options."""

    meaning: str
    options: Mapping[str, str]


class DecisionError(UsageError):
    """Nothing begins until the user repeats the request with one of the ``choices``. ``evidence`` says why."""

    def __init__(self, evidence: str, choices: Sequence[Choice]) -> None:
        ways = (f"{meaning}: {' '.join(map(' '.join, options.items()))}." for meaning, options in choices)
        super().__init__(f"{evidence} Then decide. {' '.join(ways)}")
        self.evidence = evidence
        self.choices = choices


class DataError(UsageError):
    """A file or data set is missing, unreadable or malformed."""


class MachineError(FlobcError):
    """This machine's device or one of its libraries has failed. Neither the data nor the options are wrong."""


class VersionError(DataError):
    """Data comes from another FLoBC release, which the message names. It was not checked, so it may well be intact."""

    exit_code = 2


class OldVersionError(VersionError):
    """This release no longer has the rules that the data needs."""

    exit_code = 5


class UnknownVersionError(VersionError):
    """The data has a version that only a later release can have."""

    exit_code = 6


class LogLostError(DataError):
    """A topic no longer has the records that a node has read or written. The node must read it again from its start."""


class VerificationError(FlobcError):
    """A chain is invalid.

    Args:
        height: The height of the block that fails the check. It is also an attribute.
        rule: The id of the rule in ``spec/`` that the block breaks. It is also an attribute.
        message: What was expected and what was found.
    """

    verb = "breaks"

    def __init__(self, height: int, rule: str, message: str) -> None:
        super().__init__(f"height {height} {self.verb} {rule}: {message}")
        self.height = height
        self.rule = rule


class IncompleteError(VerificationError):
    """A requested check was skipped from ``height`` on, because its data is missing. No error was found."""

    verb = "prevents"
