#!/bin/sh
# on_host.sh WHEEL FOLDER: builds FOLDER/fairway.deb for this host, from the unpacked WHEEL that contains this script.
# Hosts of earlier versions call it when they are upgraded, so its path and its arguments stay as they are.
set -eu
here=$(dirname "$0") wheel=$1 folder=$2 work=$2/work
free_mib_min=2048

fail() { echo "$*" >&2; exit 1; }

# sudo and systemd drop the proxy that a login gets from this file.
for name in http_proxy https_proxy no_proxy HTTP_PROXY HTTPS_PROXY NO_PROXY; do
    value=$(sed -n "s/^ *\(export \)\{0,1\}$name=//p" /etc/environment 2>/dev/null | tail -n 1 | tr -d "\"'\r")
    [ -z "$value" ] || printenv $name >/dev/null || export "$name=$value"
done

case $(dpkg --print-architecture) in
amd64 | arm64) ;;
*) fail "Fairway runs on amd64 and arm64, and this system is $(dpkg --print-architecture)" ;;
esac

# The package stays until an upgrade is complete, so that one which fails or is interrupted does not build it again.
versions=$(dirname "$folder")/fairway-versions
built=$versions/built-$(sha256sum <"$wheel" | cut -c1-64).deb
if [ -e "$built" ]; then
    echo "using the package that an earlier attempt has built" >&2
    exec cp "$built" "$folder/fairway.deb"
fi
rm -f "$versions"/built-*

/usr/bin/python3 -c 'import sys; sys.exit(sys.version_info < (3, 11))' ||
    fail "Fairway needs Python 3.11 or later, as in Debian 12 and Ubuntu 24.04; this host has $(/usr/bin/python3 -V)"
[ "$(df -Pk "$folder" | awk 'NR == 2 { print int($4 / 1024) }')" -ge $free_mib_min ] ||
    fail "$(dirname "$folder") needs $free_mib_min MiB of free space to build the package"
if ! /usr/bin/python3 -c 'import ensurepip' 2>/dev/null; then
    DEBIAN_FRONTEND=noninteractive dpkg --force-confold --configure --pending >&2 || true # after a power cut
    apt-get -q update >&2 || true
    DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 \
        apt-get -q -y -o DPkg::Lock::Timeout=600 install --no-remove --no-install-recommends python3-venv >&2
fi

umask 022
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/tmp"
export TMPDIR="$work/tmp" PIP_CACHE_DIR="$work/pip" PIP_DISABLE_PIP_VERSION_CHECK=1 PYTHONDONTWRITEBYTECODE=1
/usr/bin/python3 -m venv "$work/env"
"$work/env/bin/python" -m pip install -qq --no-compile --require-hashes --only-binary :all: -r "$here/build.lock" ||
    fail "pip could not download from PyPI; give this host a mirror in /etc/pip.conf or a proxy in /etc/environment, or use a package from ./run package"
"$work/env/bin/python" "$here/on_host.py" "$wheel" "$work" "$folder"
if [ -d "$versions" ]; then
    { cp "$folder/fairway.deb" "$built.new" && sync "$built.new" && mv "$built.new" "$built"; } || rm -f "$built.new"
fi
