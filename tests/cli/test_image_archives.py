"""An upload that an election interrupts is sent again."""

import io
import random

import grpc
import pytest

from cli.file_chunks import CHUNK_BYTES
from cli.image_archives import ATTEMPTS_MAX
from proto import control_pb2

CONTENT = random.Random(1).randbytes(3 * CHUNK_BYTES + 5)


def failing(server, times, status=grpc.StatusCode.UNAVAILABLE):
    """Returns a list that gets what each call has received. The first calls fail after one message."""
    received = []

    def load(requests, context):
        received.append(next(requests).data)
        if len(received) <= times:
            context.abort(status, "no leader")
        received[-1] += b"".join(each.data for each in requests)
        return control_pb2.LoadImageReply()

    server.on("LoadImage", load)
    return received


@pytest.fixture
def archive(tmp_path, monkeypatch):
    monkeypatch.setattr("cli.image_archives.PAUSE_SECONDS", 0)
    (tmp_path / "web.tar").write_bytes(CONTENT)
    return str(tmp_path / "web.tar")


def test_the_whole_archive_is_sent_again(server, fairway, archive):
    received = failing(server, ATTEMPTS_MAX - 1)
    assert fairway("image", "load", archive).code == 0
    assert received[-1] == CONTENT


@pytest.mark.parametrize(
    ("status", "code", "calls"),
    [(grpc.StatusCode.UNAVAILABLE, 3, ATTEMPTS_MAX), (grpc.StatusCode.INVALID_ARGUMENT, 1, 1)],
)
def test_a_lasting_failure_is_reported(server, fairway, archive, status, code, calls):
    received = failing(server, ATTEMPTS_MAX, status)
    assert (fairway("image", "load", archive).code, len(received)) == (code, calls)


def test_the_rest_of_a_pipe_is_not_sent_as_an_archive(server, fairway, monkeypatch):
    class Pipe(io.BytesIO):
        def seekable(self):
            return False

    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(Pipe(CONTENT)))
    received = failing(server, 1)
    assert (fairway("image", "load", "-").code, len(received)) == (3, 1)
