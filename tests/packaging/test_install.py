"""packaging/install.sh with a real wheel, in a mount namespace: an upgrade from the layout of 0.1.0, proto-plus
beside it, and its removal. apt is never run, and the packages that Fairway needs come from this environment."""

from __future__ import annotations

import shutil
import subprocess
import sys
import sysconfig
import zipfile
from pathlib import Path

import pytest

pytestmark = [pytest.mark.root, pytest.mark.release]

ROOT = Path(__file__).parents[2]
SITE = f"/opt/fairway/lib/python3.{sys.version_info.minor}/site-packages"
# What the script writes to: changes go to a memory file system that ends with the namespace.
OVERLAYS = """
mount -t tmpfs none /mnt
for each in opt etc usr/local usr/share var/lib run; do
    mkdir -p /mnt/$each/new /mnt/$each/work
    mount -t overlay none -o lowerdir=/$each,upperdir=/mnt/$each/new,workdir=/mnt/$each/work /$each
done
cd /
"""
LOADS_THE_PAGE = """import sys
sys.path.insert(0, sys.argv[1])
import web.main, web.files
assert (web.files.FOLDER / "index.html").is_relative_to(sys.argv[1]) and (web.files.FOLDER / "index.html").exists()"""
INSTALLED = (
    "/etc/fairway/fairwayd.toml",
    "/etc/fish/completions/fairway.fish",
    "/etc/needrestart/conf.d/fairway.conf",
    "/etc/NetworkManager/conf.d/fairway.conf",
    "/etc/systemd/networkd.conf.d/fairway.conf",
    "/etc/systemd/system/fairway-shutdown.service",
    "/etc/systemd/system/fairwayd.service",
    "/opt/fairway/install.sh",
    "/usr/local/bin/fairway",
    "/usr/local/bin/fairwayd",
    "/usr/local/share/bash-completion/completions/fairway",
    "/usr/local/share/zsh/site-functions/_fairway",
    "/usr/share/doc/fairway/compose.schema.json",
    "/usr/share/doc/fairway/envoy-licenses.txt",
    "/usr/share/doc/fairway/reference/operations.md",
)


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("wheel")
    source = folder / "source"
    hidden = (".git", ".mypy_cache", ".[!dgm]*")  # keeps .dockerignore, .gitattributes, .gitignore and .meta.yml
    left_out = shutil.ignore_patterns(*hidden, "tests", "build", "*.egg-info", "__pycache__", "node_modules")
    shutil.copytree(ROOT, source, ignore=left_out)
    for lock in (source / "packaging").glob("*.lock"):
        lock.write_text("")
    (source / "build/lib/net").mkdir(parents=True)  # by an earlier version
    (source / "build/lib/net/__init__.py").touch()
    command = [sys.executable, "-m", "pip", "wheel", "--no-deps", "--no-build-isolation", "-w", folder, source]
    subprocess.run(command, check=True, capture_output=True, timeout=120)
    return next(folder.glob("*.whl"))


@pytest.fixture
def old_wheel(tmp_path: Path) -> Path:
    """Folders with everyday names at the top, as 0.1.0 had them."""
    path = tmp_path / "old/fairway-0.1.0-py3-none-any.whl"
    path.parent.mkdir()
    info = "fairway-0.1.0.dist-info"
    with zipfile.ZipFile(path, "w") as archive:
        for folder in ("proto", "net", "net/dns"):
            archive.writestr(f"{folder}/__init__.py", "")
        archive.writestr(f"{info}/METADATA", "Metadata-Version: 2.1\nName: fairway\nVersion: 0.1.0\n")
        archive.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        archive.writestr(f"{info}/RECORD", "")
    return path


def needed_packages(folder: Path) -> Path:
    """Those of this environment, without what the script installs itself."""
    folder.mkdir()
    for entry in Path(sysconfig.get_path("purelib")).iterdir():
        if not entry.name.startswith(("__editable__", "fairway", "pip", "setuptools")):
            (folder / entry.name).symlink_to(entry)
    return folder


def run(tmp_path: Path, steps: str) -> str:
    """In a mount namespace: only `steps` see what the script wrote."""
    programs = tmp_path / "bin"
    programs.mkdir()
    for name, content in {
        "apt-get": f'echo "$*" >> {tmp_path}/apt',
        "dpkg-query": "exit 1",  # no package is installed
        "containerd": "true",  # Docker's, by a package of another name
        "runc": "true",
        "ctr": "true",
    }.items():
        (programs / name).write_text(f"#!/bin/sh\n{content}\n")
        (programs / name).chmod(0o755)
    quick = "export PIP_NO_COMPILE=0"  # pip reads this as "do not compile"
    script = f"set -e; {OVERLAYS}\nPATH={programs}:$PATH\n{quick}\n{steps}"
    done = subprocess.run(["unshare", "--mount", "bash", "-c", script], capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_a_wheel_has_every_file_of_the_source(wheel: Path) -> None:
    page_sources = [":!web/src", ":!web/tools", ":!web/.npmrc", ":(exclude,glob)web/*.json"]
    command = ["git", "ls-files", "--", "*/*", ":!.*", ":!bench", ":!tests", *page_sources]
    tracked = subprocess.run(command, cwd=ROOT, check=True, capture_output=True, text=True).stdout.splitlines()
    assert {f"fairway/{name.removeprefix('fairway/')}" for name in tracked} <= set(zipfile.ZipFile(wheel).namelist())


def test_an_installation_is_one_package_with_all_that_belongs_to_it(
    tmp_path: Path, wheel: Path, old_wheel: Path
) -> None:
    script = f"bash {ROOT}/packaging/install.sh"
    steps = f"""
        export PYTHONPATH={needed_packages(tmp_path / "needed")}
        mkdir -p /opt/fairway/bin; ln -s /usr/bin/python3.9 /opt/fairway/bin/python  # Debian has another one by now
        {script} {wheel}
        /opt/fairway/bin/python -m pip install -q --no-deps {old_wheel}
        {script} {wheel}
        ls {SITE} > {tmp_path}/packages
        stat -L {" ".join(INSTALLED)}
        /opt/fairway/bin/python -m pip install -q --no-deps proto-plus
        /opt/fairway/bin/python -c 'import proto; proto.Message'
        fairway schema compose | cmp - /usr/share/doc/fairway/compose.schema.json
        fairwayd --check --config /etc/fairway/fairwayd.toml
        fairway lab --help
        /opt/fairway/bin/python -c '{LOADS_THE_PAGE}' {SITE}/fairway
        # The real one would clean this host.
        printf '#!/bin/sh\\necho "$*" > {tmp_path}/clean' > /opt/fairway/bin/fairwayd
        bash /opt/fairway/install.sh --uninstall
        ls -d /opt/fairway {" ".join(INSTALLED)} > {tmp_path}/left || true
    """
    run(tmp_path, steps)
    packages = set((tmp_path / "packages").read_text().split())
    assert "fairway" in packages and not packages & {"proto", "net", "docs", "packaging"}
    assert (tmp_path / "left").read_text().split() == ["/etc/fairway/fairwayd.toml"]
    assert (tmp_path / "clean").read_text().strip() == "--clean --config /etc/fairway/fairwayd.toml"
    asked = (tmp_path / "apt").read_text().splitlines()
    installed = [line for line in asked if "install" in line.split() and "--only-upgrade" not in line.split()]
    assert any("nftables" in line for line in installed)
    assert not any("containerd" in line or "runc" in line for line in installed)
