"""Runs plans for tests, and gives the transactions that a writer would commit."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from daemon.leader.orchestration.plan import PassResult
from daemon.state.draft import Draft
from raft.transaction import TransactionBuilder


def run_plan(plan: Callable[..., Any], draft: Draft, *arguments: Any, **options: Any) -> tuple[Any, TransactionBuilder]:
    return plan(draft, *arguments, **options), draft.builder()


def transaction_of(plan: Callable[..., Any], draft: Draft, *arguments: Any, **options: Any) -> TransactionBuilder:
    return run_plan(plan, draft, *arguments, **options)[1]


@dataclass(frozen=True, kw_only=True)
class Pass(PassResult):
    """A pass of the orchestrator with its transaction."""

    builder: TransactionBuilder


def run_pass(plan: Callable[..., PassResult], draft: Draft, *arguments: Any, **options: Any) -> Pass:
    result, builder = run_plan(plan, draft, *arguments, **options)
    return Pass(**vars(result), builder=builder)
