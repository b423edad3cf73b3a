"""Files beside a Compose file: how they are packed, and what each mount of some becomes."""

from __future__ import annotations

import io
import os
import socket
import tarfile
from collections.abc import Callable, Mapping
from pathlib import Path

import pytest

from cli.compose import project
from cli.compose.problems import ComposeRefused
from cli.shipping import mounts, packing
from cli.shipping.mounts import ResolvedMounts, ShippingRefused
from cli.shipping.names import volume_name
from cli.shipping.scanning import CannotPack
from proto import control_pb2
from proto.formats.shipped_files import OWNER_ID, TOP
from proto.objects_pb2 import Mount

STRANGER = 4711


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    return tmp_path


def write(folder: Path, *names: str, text: str = "x") -> None:
    """Files, or folders where a name ends with a slash."""
    for name in names:
        path = folder / name
        (path if name.endswith("/") else path.parent).mkdir(parents=True, exist_ok=True)
        if not name.endswith("/"):
            path.write_text(text)


def layer_of(packed: packing.PackedFiles) -> dict[str, tarfile.TarInfo]:
    packed.layer.seek(0)
    with tarfile.open(fileobj=io.BytesIO(packed.layer.read())) as archive:
        return {entry.name.removeprefix(TOP).strip("/"): entry for entry in archive}


def digest_of(path: Path) -> str:
    packed = packing.pack(path, "./conf")
    packed.close()
    return packed.digest


# ---- packing ---------------------------------------------------------------------------------------------


@pytest.mark.root
def test_the_same_files_have_one_digest_whoever_checked_them_out_where_and_when(folder: Path) -> None:
    for place, umask, unix_s in (("one", 0o022, 1), ("two/deeper", 0o002, 1_000_000_000)):
        before = os.umask(umask)
        try:
            write(folder / place, "conf/b", "conf/a/c", "conf/a-b")
        finally:
            os.umask(before)
        (folder / place / "conf/link").symlink_to("a/c")
        os.utime(folder / place / "conf/b", (unix_s, unix_s))
    one, two = folder / "one/conf", folder / "two/deeper/conf"
    os.chown(two / "b", STRANGER, STRANGER)
    as_stranger = packing.pack(two, "./conf", frozenset({os.geteuid(), STRANGER}))
    as_stranger.close()
    assert as_stranger.digest == digest_of(one)
    (one / "b").write_text("y")
    assert as_stranger.digest != digest_of(one)


@pytest.mark.root
def test_owners_modes_and_links_are_kept(folder: Path) -> None:
    folder.chmod(0o750)
    write(folder, "run", "secret", "theirs", "shared/")
    for name, mode in (("run", 0o755), ("secret", 0o600), ("theirs", 0o664), ("shared", 0o1777)):
        (folder / name).chmod(mode)
    os.chown(folder / "theirs", STRANGER, 33)
    (folder / "out").symlink_to("/etc/hostname")
    packed = packing.pack(folder, "./conf")
    entries = layer_of(packed)
    packed.close()
    assert {name: oct(entry.mode) for name, entry in entries.items() if name != "out"} == {
        "": "0o750",
        "run": "0o755",
        "secret": "0o600",
        "theirs": "0o664",
        "shared": "0o1777",
    }
    assert (entries["run"].uid, entries["theirs"].uid, entries["theirs"].gid) == (OWNER_ID, STRANGER, 33)
    assert entries["out"].issym() and entries["out"].linkname == "/etc/hostname"


def test_histories_sockets_and_devices_stay_behind(folder: Path) -> None:
    write(folder, ".git/HEAD", "sub/.git", "index.html", ".env")
    with socket.socket(socket.AF_UNIX) as unix:
        unix.bind(str(folder / "app.sock"))
        packed = packing.pack(folder, "./conf")
    packed.close()
    assert {os.fsdecode(entry.path) for entry in packed.tree.entries} == {"", "sub", "index.html", ".env"}
    assert packed.left_out == ["app.sock"]


def test_a_file_that_changes_while_it_is_packed_is_refused(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write(folder, "log")
    hashed = packing.hashlib.sha256

    def sha256_while_the_file_grows(*data: bytes) -> object:
        with (folder / "log").open("a") as file:
            file.write("more")
        return hashed(*data)

    monkeypatch.setattr(packing.hashlib, "sha256", sha256_while_the_file_grows)
    with pytest.raises(CannotPack, match=r"\./conf/log changes while it is packed"):
        packing.pack(folder, "./conf")


def test_too_much_is_refused_at_once_and_the_largest_parts_are_named(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write(folder, "small", "media/film", "node_modules/a", "node_modules/b", "node_modules/c")
    os.truncate(folder / "media/film", 200 << 20)
    with pytest.raises(
        packing.TooLarge, match=r"\./app has 200M; the maximum for a deploy is 100M .*largest: media 200M"
    ):
        packing.pack(folder, "./app")
    monkeypatch.setattr(packing, "MOUNT_FILES_MAX", 4)
    with pytest.raises(packing.TooLarge, match=r"more than 4 files.*largest: node_modules 3 files"):
        packing.pack(folder, "./app")


def test_names_that_are_no_text_are_packed_as_they_are(folder: Path) -> None:
    name = b"caf\xe9.conf"
    with open(os.fsencode(folder) + b"/" + name, "w"):  # noqa: PTH123 - a Path has no bytes
        pass
    packed = packing.pack(folder, "./conf")
    packed.close()
    assert [entry.path for entry in packed.tree.entries] == [b"", name]


# ---- what mounts become ----------------------------------------------------------------------------------

Settle = Callable[..., tuple[control_pb2.AppSpec, ResolvedMounts]]


@pytest.fixture
def settle(folder: Path) -> Settle:
    """Of services whose `volumes` are given; `known`: the app's volumes in the cluster."""

    def run(
        *volumes: str, known: Mapping[str, bool] | None = None, extension: str = "{}"
    ) -> tuple[control_pb2.AppSpec, ResolvedMounts]:
        text = "services:\n"
        for number, each in enumerate(volumes):
            text += f"  s{number}: {{image: a, volumes: [{each}], x-fairway: {extension}}}\n"
        read = project.parse(text, "compose.yaml", folder, {}, project.Choices("app"))
        with mounts.resolve_mounts(read.spec, read.mounts, read.folder, known or {}) as settled:
            return read.spec, settled

    return run


def mount_of(app: control_pb2.AppSpec, service: str = "s0", index: int = 0) -> Mount:
    return app.services[service].container.mounts[index]


@pytest.mark.parametrize(
    ("volume", "kind", "source", "words"),
    [
        ("./conf:/c:ro", Mount.KIND_SHIPPED, "", "deployed with the app (2 files, 2B)"),
        ("./conf:/c", Mount.KIND_VOLUME, "folder.conf", "begins with what is here (2 files, 2B)"),
        ("./conf/a:/c", Mount.KIND_SHIPPED, "", "each task has a copy of its own to write to"),
        ("./empty:/c", Mount.KIND_VOLUME, "folder.empty", "data, in volume folder.empty"),
        ("./new/data:/c", Mount.KIND_VOLUME, "folder.new.data", "there is no such folder here"),
        ("./acme.json:/c", Mount.KIND_VOLUME, "file.acme.json", "a file in volume file.acme.json"),
        ("./acme.json:/c:ro", Mount.KIND_SHIPPED, "", "deployed with the app (1 file, 0B)"),
        ("./new:/c:ro", Mount.KIND_SHIPPED, "", "an empty folder (there is none here)"),
        ("./empty:/c:ro", Mount.KIND_SHIPPED, "", "deployed with the app (0 files, 0B)"),
    ],
)
def test_what_a_mount_is_by_what_is_there(
    folder: Path, settle: Settle, volume: str, kind: int, source: str, words: str
) -> None:
    write(folder, "conf/a", "conf/b", "empty/")
    write(folder, "acme.json", text="")
    app, settled = settle(volume)
    mount = mount_of(app)
    assert (mount.kind, mount.source, mount.read_only) == (kind, source, volume.endswith(":ro"))
    assert words in settled.lines[0]
    assert mount.shipped.digest in settled.uploads
    assert list(app.volumes) == ([source] if source else [])


@pytest.mark.parametrize(
    ("word", "kind", "seeded"),
    [("ship", Mount.KIND_SHIPPED, False), ("seed", Mount.KIND_VOLUME, True), ("data", Mount.KIND_VOLUME, False)],
)
def test_a_word_in_the_file_decides(folder: Path, settle: Settle, word: str, kind: int, seeded: bool) -> None:
    write(folder, "conf/a")
    app, _ = settle("./conf:/c", extension=f"{{mounts: {{/c: {word}}}}}")
    assert mount_of(app).kind == kind
    assert any(volume.seeded for volume in app.volumes.values()) is seeded
    assert mount_of(app).shipped.file_count == (0 if word == "data" else 1)


def test_an_absolute_path_is_of_this_machine_where_the_file_says_so(folder: Path, settle: Settle) -> None:
    write(folder, "conf/a")
    outside = folder.parent / "elsewhere"
    write(outside, "a")
    app, _ = settle(f"'{outside}:/c:ro'")
    assert mount_of(app).kind == Mount.KIND_BIND
    app, _ = settle(f"'{outside}:/c:ro'", extension="{mounts: {/c: ship}}")
    assert mount_of(app).kind == Mount.KIND_SHIPPED
    app, _ = settle(f"'{folder}/conf:/c:ro'")  # as ${PWD}/conf
    assert mount_of(app).kind == Mount.KIND_SHIPPED


def test_what_has_become_data_stays_data_whatever_is_in_the_folder_now(folder: Path, settle: Settle) -> None:
    write(folder, "db/table", "acme.json", text="of this machine")
    app, settled = settle("./db:/c, ./acme.json:/a", known={"folder.db": False, "file.acme.json": False})
    assert [(mount.kind, mount.source) for mount in app.services["s0"].container.mounts] == [
        (Mount.KIND_VOLUME, "folder.db"),
        (Mount.KIND_VOLUME, "file.acme.json"),
    ]
    assert "what is in it here stays here" in settled.lines[0]
    assert all(packed.size_bytes == 0 for packed in settled.uploads.values())


def test_a_volume_that_follows_the_project_keeps_its_files_where_the_folder_is_gone(settle: Settle) -> None:
    app, _ = settle("./conf:/c", known={"folder.conf": True})
    assert mount_of(app).source == "folder.conf"
    assert not mount_of(app).HasField("shipped")


def test_a_file_that_was_forgotten_is_named_and_shipped_once_it_is_there(folder: Path, settle: Settle) -> None:
    _, settled = settle("./app.yaml:/etc/app.yaml", "./app.yaml:/etc/app.yaml")
    assert settled.warnings == ["there is no ./app.yaml here: s0 and s1 find an empty folder"]
    _, settled = settle("./Caddyfile:/etc/caddy/Caddyfile")
    assert settled.warnings == ["there is no ./Caddyfile here: s0 finds an empty folder"]
    app, settled = settle("./app.yaml:/etc/app.yaml")
    assert settled.warnings == ["there is no ./app.yaml here: s0 finds an empty folder"]
    write(folder, "app.yaml")
    app, settled = settle("./app.yaml:/etc/app.yaml", known=dict.fromkeys(app.volumes, False))
    assert mount_of(app).kind == Mount.KIND_SHIPPED
    assert not settled.warnings


def test_services_that_mount_one_folder_have_one_volume_if_one_of_them_writes(folder: Path, settle: Settle) -> None:
    write(folder, "html/index", "html/static/a")
    app, _ = settle("./html:/w", "./html:/r:ro", "./html/static:/s:ro")
    assert {mount_of(app, service).source for service in app.services} == {"folder.html"}
    assert mount_of(app, "s2").subpath == "static"
    # Whichever task comes first, the volume begins with the files.
    assert len({mount_of(app, service).shipped.digest for service in app.services}) == 1


def test_services_with_the_same_mount_have_one_line(folder: Path, settle: Settle) -> None:
    write(folder, "conf/a")
    _, settled = settle(*["./conf:/c:ro"] * 6, "./conf:/other:ro")
    assert settled.lines == [
        "s0, s1, s2, s3 and 2 more: ./conf at /c: deployed with the app (1 file, 1B)",
        "s6: ./conf at /other: deployed with the app (1 file, 1B)",
    ]


def test_what_cannot_be_shipped_is_refused_with_place_and_remedy(folder: Path, settle: Settle) -> None:
    write(folder, "big/film")
    os.truncate(folder / "big/film", 101 << 20)
    with pytest.raises(ShippingRefused) as refused:
        settle("./big:/b:ro")
    assert str(refused.value).startswith("compose.yaml:2: services.s0.volumes[0]: ./big has 101M")
    assert "x-fairway: {mounts: {TARGET: data}}" in str(refused.value)


def test_what_is_said_of_a_bind_is_gone(folder: Path, settle: Settle) -> None:
    write(folder, "conf/a")
    app, _ = settle("{type: bind, source: ./conf, target: /c, bind: {create_host_path: true, propagation: rslave}}")
    assert mount_of(app) == Mount(
        kind=Mount.KIND_VOLUME, source="folder.conf", target="/c", no_copy=True, shipped=mount_of(app).shipped
    )


def test_what_may_not_be_read_is_refused_before_anything_is_packed(
    folder: Path, settle: Settle, monkeypatch: pytest.MonkeyPatch
) -> None:
    write(folder, "conf/a", "conf/key")
    monkeypatch.setattr(packing.os, "access", lambda path, *_, **__: not path.endswith(b"key"))  # root may read all
    with pytest.raises(
        ShippingRefused, match=r"\./conf/key: permission denied; run the command as a user who can read it"
    ):
        settle("./conf:/c:ro")


@pytest.mark.parametrize(
    ("extension", "words"),
    [
        ("{mounts: {/nowhere: data}}", "names a path at which the service mounts nothing"),
        ("{mounts: {/v: ship}}", "is a volume or tmpfs, not a path on this machine"),
        ("{mounts: {/c: copy}}", "'copy' is not ship, seed or data"),
    ],
)
def test_a_word_for_no_such_mount_is_refused(settle: Settle, extension: str, words: str) -> None:
    with pytest.raises(ComposeRefused, match=words):
        settle("./conf:/c, /v", extension=extension)


def test_volumes_are_called_after_their_paths_and_no_two_paths_are_one() -> None:
    here = Path("/work/shop")
    written = [
        "./data",
        "./data/db",
        "./data.db",
        "./data-db",
        "../data",
        "~/data",
        "./Ä",
        "./.data",
        ".",
        "./" + "x" * 80,
    ]
    names = [volume_name(Path(os.path.normpath(here / Path(each).expanduser())), each, here) for each in written]
    assert names[:2] == ["folder.data", "folder.data.db"]
    assert len(set(names)) == len(names)
    assert all(len(name) <= 63 for name in names)
    elsewhere = Path("/home/me/shop")
    assert names[4] == volume_name(Path("/home/me/data"), "../data", elsewhere)
    assert volume_name(here / "acme.json", "./acme.json", here, file=True) == "file.acme.json"
