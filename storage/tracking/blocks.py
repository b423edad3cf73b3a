"""Implements a sparse bitmap of a disk image's blocks, stored as one integer for each region of the image."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping

BLOCK_BYTES = 4096
REGION_BLOCKS = 4096

Span = tuple[int, int]  # offset and length, in bytes


class Blocks:
    def __init__(self, encoded: Mapping[str, str] | None = None) -> None:
        self._regions = {int(region): int(bits, 16) for region, bits in (encoded or {}).items()}

    def __bool__(self) -> bool:
        return bool(self._regions)

    def encode(self) -> dict[str, str]:
        return {str(region): f"{bits:x}" for region, bits in self._regions.items()}

    @property
    def size_bytes(self) -> int:
        return sum(bits.bit_count() for bits in self._regions.values()) * BLOCK_BYTES

    def add(self, offset: int, length: int) -> None:
        """Adds every block that these bytes touch."""
        block = offset // BLOCK_BYTES
        end = -(-(offset + length) // BLOCK_BYTES)
        while block < end:
            region, first = divmod(block, REGION_BLOCKS)
            count = min(end - block, REGION_BLOCKS - first)
            self._regions[region] = self._regions.get(region, 0) | ((1 << count) - 1) << first
            block += count

    def update(self, other: Blocks) -> None:
        for region, bits in other._regions.items():
            self._regions[region] = self._regions.get(region, 0) | bits

    def pop_regions(self) -> Iterator[list[Span]]:
        """Removes one region at a time, in ascending order, and yields its runs of blocks."""
        for region in sorted(self._regions):
            runs = re.finditer("1+", f"{self._regions.pop(region):b}"[::-1])
            yield [((region * REGION_BLOCKS + run.start()) * BLOCK_BYTES, len(run[0]) * BLOCK_BYTES) for run in runs]
