"""Encodes and decodes sparse files in a tar archive. Pure.

They are written in GNU's pax format 1.0: https://www.gnu.org/software/tar/manual/html_node/PAX-1.html
"""

from __future__ import annotations

import posixpath
import tarfile
from collections.abc import Sequence

Region = tuple[int, int]  # offset and length of data
_SIZE = slice(124, 136)  # in a ustar header
_CHECKSUM = slice(148, 156)  # in a ustar header


def head(header: tarfile.TarInfo, regions: Sequence[Region]) -> bytes:
    """Returns the headers and the sparse map that precede the data.

    Modifies `header`, which must have the file's name and size.
    """
    map_entries = [*regions, (header.size, 0)]
    sparse_map = f"{len(map_entries)}\n{''.join(f'{offset} {length} ' for offset, length in map_entries)}".replace(
        " ", "\n"
    ).encode()
    sparse_map += bytes(-len(sparse_map) % tarfile.BLOCKSIZE)
    folder, name = posixpath.split(header.name)
    header.pax_headers = {
        "path": posixpath.join(folder, "GNUSparseFile.0", name),  # for programs that do not know the format
        "GNU.sparse.major": "1",
        "GNU.sparse.minor": "0",
        "GNU.sparse.name": header.name,
        "GNU.sparse.realsize": str(header.size),
        **header.pax_headers,
    }
    header.name = header.pax_headers["path"]
    header.size = 0
    packed = header.tobuf(tarfile.PAX_FORMAT, "utf-8", "surrogateescape")
    # From 8 GiB on, tarfile would write the size as a pax record, which it then misreads for sparse files.
    ustar_header = bytearray(packed[-tarfile.BLOCKSIZE :])
    size = len(sparse_map) + sum(length for _, length in regions)
    ustar_header[_SIZE] = b"%011o\0" % size if size < 8**11 else b"\x80" + size.to_bytes(11, "big")
    ustar_header[_CHECKSUM] = b" " * 8
    ustar_header[_CHECKSUM] = b"%06o\0 " % sum(ustar_header)
    return packed[: -tarfile.BLOCKSIZE] + ustar_header + sparse_map


def regions_of(entry: tarfile.TarInfo) -> list[Region]:
    """Returns the data regions of a regular file in any tar format. Raises ValueError.

    It also corrects the entry's name and size, which tarfile takes from whichever pax record comes last.
    """
    if entry.sparse is None:
        return [(0, entry.size)]
    entry.name = entry.pax_headers.get("GNU.sparse.name", entry.name)
    entry.size = int(entry.pax_headers.get("GNU.sparse.realsize", entry.size))
    regions: Sequence[Region] = entry.sparse  # type: ignore[assignment]
    if any(offset < 0 or length < 0 or offset + length > entry.size for offset, length in regions):
        raise ValueError("its list of holes is damaged")
    return [region for region in regions if region[1]]
