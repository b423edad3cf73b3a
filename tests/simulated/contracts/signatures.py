"""Checks that a fake can be called wherever the real class is."""

from __future__ import annotations

import inspect
from collections.abc import Collection


def assert_same_signatures(fake: type, real: type, *, missing: Collection[str] = ()) -> None:
    """Each public method and property of `real` is in `fake`, with the same parameters, and async where the real one
    is. `missing`: the names that the fake leaves out on purpose."""
    names = {name for name in dir(real) if not name.startswith("_") and _shape(real, name) is not None}
    lacking = {name for name in names if not hasattr(fake, name)}
    assert lacking == set(missing), f"{fake.__name__} lacks {sorted(lacking)}; expected: {sorted(missing)}"
    for name in sorted(names - lacking):
        ours, theirs = _shape(fake, name), _shape(real, name)
        assert ours == theirs, f"{fake.__name__}.{name} is {ours}, the real one is {theirs}"


def _shape(owner: type, name: str) -> str | None:
    """None for what is neither a method nor a property."""
    member = getattr(owner, name)
    if isinstance(member, property):
        return "a property"
    if not inspect.isroutine(member):
        return None
    signature = inspect.signature(member)
    parameters = [each.replace(annotation=each.empty) for each in signature.parameters.values()]
    kind = "async def" if inspect.iscoroutinefunction(member) else "def"
    return f"{kind} {inspect.Signature(parameters)}"
