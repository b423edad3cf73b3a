#!/bin/bash
# Installs Fairway on this Debian or Ubuntu host: packages it needs, a virtual environment of its own in /opt/fairway, the
# service, a sample configuration. Safe to repeat: it then updates Fairway and keeps what you have configured.
#
#   install.sh [SOURCE]              SOURCE: a source folder or a wheel; default: the folder that has this script
#   install.sh --uninstall           removes it again; what the cluster keeps on this host stays
#   install.sh --uninstall --purge   removes configuration, state and logs too; volumes stay
#
# Once installed, this script is /opt/fairway/install.sh.
set -euo pipefail

prefix=/opt/fairway
unit=/etc/systemd/system/fairwayd.service
shutdown_unit=/etc/systemd/system/fairway-shutdown.service
config=/etc/fairway/fairwayd.toml
versions=/var/lib/fairway-versions # `fairway upgrade` puts other builds there
programs=(fairway fairwayd fairway-upgrade-host)
docs=/usr/share/doc/fairway
here=$(cd "$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")" && pwd)
declare -A completions=(
    [bash]=/usr/local/share/bash-completion/completions/fairway
    [zsh]=/usr/local/share/zsh/site-functions/_fairway
    [fish]=/etc/fish/completions/fairway.fish
)
# Settings for other programs that would disturb Fairway: file in packaging/host, and its place.
declare -A host_files=(
    [needrestart.conf]=/etc/needrestart/conf.d/fairway.conf
    [networkd.conf]=/etc/systemd/networkd.conf.d/fairway.conf
    [NetworkManager.conf]=/etc/NetworkManager/conf.d/fairway.conf
)
packages=(containerd runc nftables iproute2 python3 python3-venv tini util-linux sqlite3 ca-certificates btrfs-progs e2fsprogs xfsprogs restic tzdata)

say() { printf '%s\n' "$*"; }
fail() { printf 'install.sh: %s\n' "$*" >&2; exit 1; }
python_version() { "$1" -c 'import sys; print(sys.version_info[:2])' 2>/dev/null || true; }
has_systemd() { [ -d /run/systemd/system ]; }
config_option=()
[ ! -e "$config" ] || config_option=(--config "$config")

install_fairway() {
    local source=$1 locks package_folder program name
    [ -e "$source" ] || fail "$source does not exist: name a source folder or a wheel of Fairway"
    command -v apt-get >/dev/null || fail "this script is for Debian and Ubuntu: there is no apt-get here"
    local missing=() package
    # Hosts of a cluster that encrypts need WireGuard: the kernel's, else the one in user space.
    [ -d /sys/module/wireguard ] || modprobe -n -q wireguard 2>/dev/null || packages+=(wireguard-go)
    [ ! -d /sys/module/apparmor ] || packages+=(apparmor) # loads the profile of tasks
    for package in "${packages[@]}"; do
        # Docker's own packages bring containerd and runc as containerd.io, which Debian's would replace, Docker with it.
        case $package in containerd | runc) ! command -v "$package" >/dev/null || continue ;; esac
        dpkg-query -W -f '${Status}' "$package" 2>/dev/null | grep -q 'ok installed' || missing+=("$package")
    done
    if [ ${#missing[@]} -gt 0 ]; then
        say "installing Debian packages: ${missing[*]}"
        export DEBIAN_FRONTEND=noninteractive
        apt-get -q update
        apt-get -q install -y --no-install-recommends "${missing[@]}"
    fi
    update_runtime
    /usr/bin/python3 -c 'import sys; sys.exit(sys.version_info < (3, 11))' || fail "Python 3.11 or newer is needed"
    locks=$(lock_folder "$source")
    say "installing Fairway in $prefix"
    # An environment belongs to the Python that made it, which an upgrade of Debian replaces.
    [ "$(python_version "$prefix/bin/python")" = "$(python_version /usr/bin/python3)" ] ||
        /usr/bin/python3 -m venv --clear "$prefix"
    # Only files whose hashes are known: whatever pip installs here runs as root on every host.
    install_locked -r "$locks/build.lock"
    install_locked --no-binary pysyncobj --no-build-isolation -r "$locks/requirements.lock"
    # Without --force-reinstall a source folder of the same version would count as installed already.
    "$prefix/bin/python" -m pip install --quiet --quiet --force-reinstall --no-deps --no-build-isolation "$source"
    package_folder=$("$prefix/bin/python" -I -c 'import fairway; print(fairway.__path__[0])')
    install -d -m 0755 "$versions"
    ln -sfn "$prefix" "$versions/current"
    for program in "${programs[@]}"; do
        ln -sfn "$versions/current/bin/$program" "/usr/local/bin/$program"
    done
    install -m 0755 "$package_folder/packaging/start.sh" "$prefix/start.sh"
    ln -sfn "$package_folder/packaging/install.sh" "$prefix/install.sh"
    install -d -m 0755 /etc/fairway "$(dirname "$docs")" "$(dirname "$unit")"
    rm -rf "$docs" "$prefix/share/doc" # Fairway 0.1.0 had a page there
    ln -s "$package_folder/docs" "$docs"
    [ -e "$config" ] || install -m 0644 "$package_folder/packaging/fairwayd.toml" "$config"
    install -m 0644 "$package_folder/packaging/fairwayd.service" "$unit"
    sed -i "s|/usr/lib/fairway/|$prefix/|" "$unit"
    rm -f "$shutdown_unit" # versions before 0.19 have none
    [ ! -e "$package_folder/packaging/${shutdown_unit##*/}" ] || install -m 0644 "$package_folder/packaging/${shutdown_unit##*/}" "$shutdown_unit"
    for name in "${!host_files[@]}"; do
        [ ! -e "$package_folder/packaging/host/$name" ] || install -D -m 0644 "$package_folder/packaging/host/$name" "${host_files[$name]}"
    done
    install_completions
    if has_systemd; then
        systemctl daemon-reload
        ! systemctl is-active --quiet NetworkManager || systemctl reload NetworkManager || true
        systemctl enable --quiet containerd.service fairwayd.service
        systemctl start containerd.service
        systemctl restart fairwayd.service # containers go on: they are not the daemon's children
        say "fairwayd runs. Make a cluster: fairway init. Or join one: fairway join ADDRESS --token TOKEN"
    else
        say "there is no systemd here; start containerd yourself, then: fairwayd --config $config"
    fi
}

# The lists of packages that belong to the version which is installed.
lock_folder() {
    local source=$1 folder=$1
    if [ -f "$source" ]; then
        folder=$unpacked/fairway
        /usr/bin/python3 -m zipfile -e "$source" "$unpacked" 2>/dev/null || true
    elif [ ! -e "$source/setup.py" ]; then
        folder=
    fi
    [ -e "$folder/packaging/requirements.lock" ] ||
        fail "$source is no source folder or wheel of Fairway 0.2.0 or newer; older versions have an install.sh of their own"
    echo "$folder/packaging"
}

install_locked() {
    "$prefix/bin/python" -m pip install --quiet --quiet --require-hashes --only-binary :all: "$@"
}

# containerd and runc that were there before may have known security holes. Containers go on while they are replaced.
update_runtime() {
    export DEBIAN_FRONTEND=noninteractive
    apt-get -q update && apt-get -q install -y --only-upgrade --no-install-recommends containerd runc ||
        say "containerd and runc could not be updated; \`fairway doctor\` names known security holes"
}

install_completions() {
    local shell
    for shell in "${!completions[@]}"; do
        install -d -m 0755 "$(dirname "${completions[$shell]}")"
        "$prefix/bin/fairway" completion "$shell" >"${completions[$shell]}"
    done
}

# As in debian/postrm, which cannot read a file of the package.
remove_but_volumes() {
    local entry
    if [ -z "$(find -H "$1" -maxdepth 5 -name volume.json -print -quit 2>/dev/null)" ]; then
        rm -rf --one-file-system "$1"
    elif [ -n "$(find -H "$1" -mindepth 2 -maxdepth 2 -name volume.json -print -quit)" ]; then
        say "The data of volumes are kept in $1. Delete that folder if you no longer need them."
    else
        for entry in "$1"/* "$1"/.[!.]*; do
            remove_but_volumes "$entry"
        done
    fi
}

uninstall_fairway() {
    local purge=${1:-} daemon=$versions/current/bin/fairwayd
    [ -x "$daemon" ] || daemon=$prefix/bin/fairwayd
    if has_systemd && [ -e "$unit" ]; then
        systemctl show --value --property MainPID fairwayd.service >/run/fairwayd.uninstalling || true # as in debian/prerm
        systemctl disable --quiet --now fairwayd.service || true
        rm -f /run/fairwayd.uninstalling
        [ ! -e "$shutdown_unit" ] || systemctl stop "${shutdown_unit##*/}" || true
    fi
    if [ -x "$daemon" ]; then
        say "ending this host's tasks and taking its network away"
        # The daemon itself knows what is its own: containers, rules, links, routes and settings of the kernel.
        "$daemon" --clean ${config_option[@]+"${config_option[@]}"} ||
            fail "something of Fairway is left on this host, and so is the program: mend what it says, then try again"
    fi
    if [ "$purge" = --purge ] && command -v ctr >/dev/null; then
        ctr -n fairway images ls -q 2>/dev/null | xargs -r ctr -n fairway images rm >/dev/null 2>&1 || true
        ctr namespaces rm fairway >/dev/null 2>&1 || true
    fi
    rm -f "$unit" "$shutdown_unit" "${programs[@]/#//usr/local/bin/}" "${completions[@]}" "${host_files[@]}"
    ! has_systemd || systemctl daemon-reload
    rm -rf "$prefix" "$versions" "$docs" /run/fairway /run/fairwayd.started
    if [ "$purge" = --purge ]; then
        rm -rf /etc/fairway /var/log/fairway
        remove_but_volumes /var/lib/fairway
        say "Fairway is gone, with configuration, state and logs"
    else
        say "Fairway is gone; kept: /etc/fairway, /var/lib/fairway, /var/log/fairway (--purge removes all but volumes)"
        say "The cluster takes this host for one that is down: fairway host rm --force NAME on another removes it there"
    fi
}

[ "$(id -u)" = 0 ] || fail "this needs root: sudo $0 $*"
[ ! -e /usr/lib/fairway/build ] || fail "this host has Fairway as a Debian package: upgrade or remove it with apt"
unpacked=$(mktemp -d)
trap 'rm -rf "$unpacked"' EXIT
case ${1:-} in
--uninstall) uninstall_fairway "${2:-}" ;;
-h | --help) sed -n '2,8s/^# \{0,1\}//p' "$0" ;;
-*) fail "there is no option $1; see --help" ;;
*) install_fairway "${1:-$here/..}" ;;
esac
