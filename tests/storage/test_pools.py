"""What a host reports about its support for images."""

from __future__ import annotations

from pathlib import Path

import pytest

from storage.pools import image_support


@pytest.mark.parametrize(
    ("file_systems", "lockdown", "lacks_tracing"),
    [
        ("nodev\ttracefs\n\text4\n", None, False),
        ("nodev\ttracefs\n\text4\n", "none [integrity] confidentiality\n", False),
        ("nodev\ttracefs\n\text4\n", "none integrity [confidentiality]\n", True),
        ("nodev\tsysfs\n\text4\n", None, True),
    ],
)
def test_tracing_needs_tracefs_and_a_kernel_that_allows_it(
    tmp_path: Path, file_systems: str, lockdown: str | None, lacks_tracing: bool
) -> None:
    for name, text in (("proc/filesystems", file_systems), ("sys/kernel/security/lockdown", lockdown)):
        if text is not None:
            (tmp_path / name).parent.mkdir(parents=True)
            (tmp_path / name).write_text(text)
    assert image_support(tmp_path).lacks_tracing == lacks_tracing
