"""The bitmap of changed blocks, beside a plain set."""

from __future__ import annotations

import random

import pytest

from storage.tracking.blocks import BLOCK_BYTES, REGION_BLOCKS, Blocks


@pytest.mark.parametrize("seed", range(20))
def test_it_returns_exactly_the_blocks_that_were_touched(seed):
    chance, region_bytes, blocks, expected = random.Random(seed), REGION_BLOCKS * BLOCK_BYTES, Blocks(), set()
    for _ in range(30):
        offset = chance.randrange(1, 50) * region_bytes + chance.randrange(-20, 20) * 512
        length = chance.choice([512, BLOCK_BYTES, 9 * 512, 2 * region_bytes])
        (written := Blocks()).add(offset, length)
        blocks.update(Blocks(written.encode()))
        expected.update(range(offset // BLOCK_BYTES, (offset + length - 1) // BLOCK_BYTES + 1))
    assert blocks.size_bytes == len(expected) * BLOCK_BYTES
    spans = [span for region in blocks.pop_regions() for span in region]
    assert [at // BLOCK_BYTES for start, n in spans for at in range(start, start + n, BLOCK_BYTES)] == sorted(expected)
    assert not blocks
