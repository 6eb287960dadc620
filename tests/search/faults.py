"""Recognizes the wrong answers of Redis before version 8.

Redis must contradict itself: asked the same in another way, it has to give Quoring's answer.
"""

import itertools
from collections.abc import Callable, Iterator
from typing import Any

from cases import DOCUMENT_KEYS, Command

Ask = Callable[[Command], Any]


def restatements(command: Command, ask: Ask) -> Iterator[tuple[str, Command]]:
    """Yields the name of a fault, and an equivalent command that avoids it."""
    if command[0] != "FT.SEARCH" or command[1] != "i" or "|" not in (query := command[2]):
        return
    if "SLOP" in command:
        # After a skip, a union reports the positions of only one of its words.
        slots = (it.strip("()").split("|") for it in query.split())
        expanded = "|".join(f"({' '.join(it)})" for it in itertools.product(*slots))
        yield "SLOP beside a union", [*command[:2], expanded, *command[3:]]
    elif "-" in query:
        # A negation within a union can skip a match. With one candidate it does not.
        keys = [key for key in DOCUMENT_KEYS if total(ask(within(command, [key])))]
        yield "negation in a union", within([*command[:2], "*", *command[3:]], keys or ["none"])


def within(command: Command, keys: list[str]) -> Command:
    return [*command[:3], "INKEYS", str(len(keys)), *keys, *command[3:]]


def total(reply: Any) -> int:
    return int(reply["total_results"] if isinstance(reply, dict) else reply[0])
