"""Layers of project files."""

from __future__ import annotations

import io
import tarfile

from proto.formats.project_folders import FACTS
from proto.formats.shipped_files import OWNER_ID, TOP
from proto.shipped_pb2 import ProjectFacts
from storage.project_files import Owner

USER = Owner(4711, 33)
DIGESTS = [f"sha256:{number:064x}" for number in range(4)]


def layer(files: dict[str, str], facts: ProjectFacts | None = None) -> io.BytesIO:
    """As `fairway deploy` packs it; a name that ends with a slash is a folder, ">x" a link."""
    content = io.BytesIO()
    with tarfile.open(fileobj=content, mode="w") as archive:
        for name, text in {"": "", **files}.items():
            member = tarfile.TarInfo(f"{TOP}/{name}".rstrip("/"))
            member.uid = member.gid = OWNER_ID
            member.mode = 0o644
            if not name or name.endswith("/"):
                member.type, member.mode = tarfile.DIRTYPE, 0o755
            elif text.startswith(">"):
                member.type, member.linkname = tarfile.SYMTYPE, text[1:]
            else:
                member.size = len(text)
            archive.addfile(member, io.BytesIO(text.encode()))
        if facts is not None:
            member = tarfile.TarInfo(FACTS)
            member.uid, member.gid, member.size = OWNER_ID, OWNER_ID, facts.ByteSize()
            archive.addfile(member, io.BytesIO(facts.SerializeToString()))
    content.seek(0)
    return content
