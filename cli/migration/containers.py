"""Converts the running Compose containers on one Docker host into apps, omitting their images' defaults.

https://docs.docker.com/reference/api/engine/version/v1.41/#tag/Container has the fields. Throughout, `key` is a
service's name in the generated Compose file. An `App` collects that file's content, the commands that the user must run
beforehand (`prepare`), and notes about what is not migrated (`note`).
"""

from __future__ import annotations

import posixpath
import re
import shlex
from dataclasses import dataclass
from typing import Any

from cli.migration import mounts, volumes
from cli.migration.app import App, Copy, JsonObject, cpus, duration, escaped, name_of, put_non_empty, size
from cli.migration.docker_api import Docker
from cli.migration.hidden_values import arguments, environment
from cli.migration.resource_owners import ResourceOwners, without_namespaces
from cli.migration.service_settings import healthcheck, image_of, logging, note_unhandled_settings, ulimits

PROJECT = "com.docker.compose.project"
_LABEL = "com.docker.compose."
_PREFIXES = (_LABEL, "desktop.docker.io/")
_SHM_BYTES = 64 << 20
_SECRET_PATH = re.compile(r"/run/secrets/([A-Za-z0-9][A-Za-z0-9._-]*)")
_ANONYMOUS = re.compile(r"[0-9a-f]{64}")
_HOST_CONFIG_DEFAULTS: dict[str, tuple[Any, ...]] = {  # HostConfig values that Docker sets by default
    "IpcMode": ("private", "shareable"),
    "Runtime": ("runc",),
    "CgroupnsMode": ("host", "private"),
    "ConsoleSize": ([0, 0],),
}
# The HostConfig keys that are handled here. Any other one that is set gets a note.
_KEYS = """Binds Mounts LogConfig NetworkMode PortBindings RestartPolicy AutoRemove CapAdd CapDrop Dns DnsOptions
DnsSearch ExtraHosts GroupAdd OomScoreAdj PidMode Privileged ReadonlyRootfs SecurityOpt ShmSize Memory NanoCpus
MemoryReservation MemorySwap PidsLimit Ulimits Init Sysctls Tmpfs Devices MaskedPaths ReadonlyPaths VolumesFrom Links
CpusetCpus CpuShares UsernsMode ContainerIDFile"""


@dataclass(frozen=True)
class Host:
    """Holds a Docker host's state. `containers` and `images` (by id) are the full results of inspecting each."""

    name: str
    containers: list[JsonObject]
    images: dict[str, JsonObject]
    networks: list[JsonObject]
    volumes: JsonObject
    files_here: bool = False  # whether its files are on this machine, at the same paths

    @classmethod
    def read(cls, docker: Docker) -> Host:
        summaries = docker.get("/containers/json", all="true", filters=f'{{"label": ["{PROJECT}"]}}') or []
        containers = [details for summary in summaries if (details := docker.get(f"/containers/{summary['Id']}/json"))]
        images = {
            image: docker.get(f"/images/{image}/json") or {}
            for image in {container["Image"] for container in containers}
        }
        return cls(
            docker.get("/info")["Name"],
            containers,
            images,
            docker.get("/networks") or [],
            docker.get("/volumes") or {},
            True,
        )


def apps_of(host: Host, digests: bool = False) -> list[App]:
    """Returns the apps sorted by name, with a note for each stopped service. `digests` pins images by digest."""
    converter = _Converter(host, digests)
    by_service: dict[tuple[str, str], list[JsonObject]] = {}
    for container in sorted(host.containers, key=lambda container: str(container["Name"])):
        labels = container["Config"]["Labels"]
        if labels.get(f"{_LABEL}oneoff", "False") != "True" and f"{_LABEL}service" in labels:
            by_service.setdefault((labels[PROJECT], labels[f"{_LABEL}service"]), []).append(container)
    for (project, service), containers in sorted(by_service.items()):
        converter.service(project, service, containers)
    return [converter.apps[name] for name in sorted(converter.apps) if converter.apps[name].services]


class _Converter:
    def __init__(self, host: Host, digests: bool) -> None:
        self._host = host
        self._digests = digests
        self._data_host = mounts.DataHost(host.name, True, host.files_here)
        self._network_by_name = {network["Name"]: network for network in host.networks}
        self._drivers = volumes.drivers(host.volumes)
        self._volumes = ResourceOwners()
        self._networks = ResourceOwners()
        self.apps: dict[str, App] = {}
        for container in host.containers:
            app = name_of(container["Config"]["Labels"][PROJECT])
            for mount in container.get("Mounts") or ():
                if mount["Type"] == "volume":
                    self._volumes.used(mount["Name"], app)
            for name in container["NetworkSettings"]["Networks"]:
                self._networks.used(name, app, (self._network_by_name.get(name) or {}).get("Labels"))

    def service(self, project: str, service: str, containers: list[JsonObject]) -> None:
        app = self.apps.setdefault(name_of(project), App(name_of(project), f"the Compose project {project}"))
        key = name_of(service)
        running_containers = [container for container in containers if container["State"]["Running"]]
        first_container = (running_containers or containers)[0]
        if not running_containers:
            code = first_container["State"]["ExitCode"]
            app.note(f"{key} is not running (exit code {code}) and is left out.")
            return
        names = [shlex.quote(container["Name"].lstrip("/")) for container in running_containers]
        for commands, verb in ((app.stops, "stop"), (app.starts_again, "start"), (app.removals, "rm")):
            if not commands:
                commands.append(f"docker {verb}")
            commands[0] += f" {' '.join(names)}"
        self._note_compose_file(app, first_container["Config"]["Labels"])
        config = first_container["Config"]
        settings = first_container["HostConfig"]
        image = (self._host.images.get(first_container["Image"]) or {}).get("Config") or {}
        repo_digests = (self._host.images.get(first_container["Image"]) or {}).get("RepoDigests") or []
        digest = repo_digests[0].partition("@")[2] if repo_digests and self._digests else ""
        compose_service: JsonObject = {"image": image_of(config["Image"], digest=digest)}
        name = first_container["Name"].lstrip("/")
        if (
            len(running_containers) == 1
            and name != key
            and not re.fullmatch(rf".*[-_]{re.escape(service)}[-_]\d+", name)
        ):
            compose_service["container_name"] = name
        app.services[key] = compose_service
        self._add_process_settings(app, key, compose_service, config, image, first_container["Id"])
        self._add_host_settings(app, key, compose_service, settings)
        self._add_mounts(app, key, compose_service, first_container, image)
        self._add_copied_secrets(app, compose_service, first_container)
        self._add_networks(app, key, compose_service, first_container, service)
        port_bindings = settings.get("PortBindings") or {}
        exposed_ports = sorted(
            set(config.get("ExposedPorts") or {}) - set(image.get("ExposedPorts") or {}) - set(port_bindings)
        )
        put_non_empty(
            compose_service, ports=_ports(port_bindings), expose=[port.removesuffix("/tcp") for port in exposed_ports]
        )
        put_non_empty(compose_service, depends_on=_dependencies(config["Labels"].get(f"{_LABEL}depends_on", "")))
        put_non_empty(compose_service, restart=_restart(app, key, settings.get("RestartPolicy") or {}))
        put_non_empty(compose_service, deploy=_deploy(settings, len(running_containers)))
        if not repo_digests:
            app.prepare("Images that no registry has", f"docker save {compose_service['image']} | fairway image load -")

    def _note_compose_file(self, app: App, labels: JsonObject) -> None:
        if files := labels.get(f"{_LABEL}project.config_files"):
            app.note(
                f"The project's own Compose file is {files.replace(',', ', ')}. `fairway deploy` reads it too. If you "
                "still have it, prefer it: it has the comments, variables and builds that containers cannot show."
            )

    def _add_process_settings(
        self, app: App, key: str, compose_service: JsonObject, config: JsonObject, image: JsonObject, identifier: str
    ) -> None:
        """Adds the process settings that differ from the image's defaults."""

        def overridden(name: str) -> Any:
            return config.get(name) if config.get(name) != image.get(name) else None

        labels = {
            name: value for name, value in config["Labels"].items() if (image.get("Labels") or {}).get(name) != value
        }
        hostname = config.get("Hostname") or ""
        entrypoint = overridden("Entrypoint")
        put_non_empty(
            compose_service,
            entrypoint=arguments(app, key, entrypoint),
            command=arguments(app, key, config.get("Cmd") if entrypoint else overridden("Cmd")),
            environment=environment(app, key, set(config.get("Env") or ()) - set(image.get("Env") or ())),
            user=overridden("User"),
            working_dir=overridden("WorkingDir"),
            hostname=escaped(hostname) if not identifier.startswith(hostname) and hostname != self._host.name else None,
            domainname=config.get("Domainname"),
            tty=config.get("Tty"),
            stdin_open=config.get("OpenStdin"),
            stop_signal=overridden("StopSignal") if config.get("StopSignal") != "SIGTERM" else None,
            stop_grace_period=duration((config.get("StopTimeout") or 0) * 1_000_000_000),
            healthcheck=healthcheck(overridden("Healthcheck")),
            labels={name: escaped(value) for name, value in without_namespaces(labels, _PREFIXES).items()},
        )

    def _add_host_settings(self, app: App, key: str, compose_service: JsonObject, settings: JsonObject) -> None:
        put_non_empty(
            compose_service,
            privileged=settings.get("Privileged"),
            read_only=settings.get("ReadonlyRootfs"),
            init=settings.get("Init"),
            cap_add=settings.get("CapAdd"),
            cap_drop=settings.get("CapDrop"),
            security_opt=settings.get("SecurityOpt"),
            group_add=settings.get("GroupAdd"),
            extra_hosts=settings.get("ExtraHosts"),
            dns=settings.get("Dns"),
            dns_search=settings.get("DnsSearch"),
            dns_opt=settings.get("DnsOptions"),
            sysctls=settings.get("Sysctls"),
            ulimits=ulimits(settings.get("Ulimits")),
            shm_size=size(settings.get("ShmSize")) if settings.get("ShmSize") != _SHM_BYTES else None,
            oom_score_adj=settings.get("OomScoreAdj"),
            cpuset=settings.get("CpusetCpus"),
            cpu_shares=settings.get("CpuShares"),
            pid=settings.get("PidMode"),
            userns_mode=settings.get("UsernsMode"),
            logging=logging(app, key, settings.get("LogConfig")),
            devices=[f"{device['PathOnHost']}:{device['PathInContainer']}" for device in settings.get("Devices") or ()],
        )
        for device in settings.get("Devices") or ():
            mounts.allow(app, f"device {shlex.quote(device['PathOnHost'])} --app {app.name}/{key}")
        if settings.get("Privileged"):
            mounts.allow(app, f"privileged {app.name}/{key}")
        non_default_settings = {
            name: value for name, value in settings.items() if value not in _HOST_CONFIG_DEFAULTS.get(name, ())
        }
        note_unhandled_settings(app, key, non_default_settings, _KEYS.split())
        if settings.get("Links"):
            app.note(f"{key} has `links`, which are not needed: services of an app reach each other by name.")

    def _add_mounts(
        self, app: App, key: str, compose_service: JsonObject, container: JsonObject, image: JsonObject
    ) -> None:
        for target, options in sorted((container["HostConfig"].get("Tmpfs") or {}).items()):
            compose_service.setdefault("tmpfs", []).append(f"{target}:{options}" if options else target)
        for mount in sorted(container.get("Mounts") or (), key=lambda mount: str(mount["Destination"])):
            source = mount.get("Source") or ""
            target = mount["Destination"]
            read_only = not mount.get("RW", True)
            if mount["Type"] == "bind" and target.startswith("/run/secrets/"):
                self._add_secret(app, compose_service, source, target)
            elif mount["Type"] == "bind":
                mounts.bind(app, key, compose_service, (source, target, read_only), self._data_host, str)
            elif mount["Type"] == "tmpfs":
                mounts.add_tmpfs(compose_service, target, 0, 0)
            elif mount["Type"] != "volume":
                app.note(f"{key} mounts {source or target} as {mount['Type']}, which Fairway does not support.")
            elif _ANONYMOUS.fullmatch(mount["Name"]):
                if target not in (image.get("Volumes") or {}):
                    compose_service.setdefault("volumes", []).append(escaped(target))
                app.note(
                    f"{key} has an anonymous volume at {target}, which starts empty. To keep the data, give it a name."
                )
            else:
                self._add_volume(app, compose_service, mount, read_only)

    def _add_volume(self, app: App, compose_service: JsonObject, mount: JsonObject, read_only: bool) -> None:
        name = mount["Name"]
        driver = self._drivers.get(name, (mount.get("Driver") or "", {}))
        remote = volumes.remote(app, *driver)
        volume = self._volumes.define(app, name, app.volumes, remote or {})
        compose_service.setdefault("volumes", []).append(
            mounts.named_volume(volume, mount["Destination"], read_only, False)
        )
        if (
            remote is None
            and self._volumes.owner(name) == app.name
            and not any(copy.volume == volume for copy in app.copies)
        ):
            command = volumes.archive_of(app, name, *driver)
            app.copies.append(Copy(volume, f"the volume {name} on {self._host.name}", command))

    def _add_secret(self, app: App, compose_service: JsonObject, source: str, target: str) -> None:
        key = posixpath.basename(target)
        full_name = f"{app.name}_{key}"
        app.secrets[key] = {"external": True, "name": full_name}
        compose_service.setdefault("secrets", []).append(key)
        app.prepare("Secrets", f"fairway secret create {full_name} {shlex.quote(source)}")

    def _add_copied_secrets(self, app: App, compose_service: JsonObject, container: JsonObject) -> None:
        """Adds the secrets that Compose copied into the container from variables.

        They are not mounts, so they can only be found through references to /run/secrets.
        """
        config = container["Config"]
        texts = [*(config.get("Env") or ()), *(config.get("Cmd") or ()), *(config.get("Entrypoint") or ())]
        mount_targets = {mount["Destination"] for mount in container.get("Mounts") or ()}
        for name in sorted({name for text in texts for name in _SECRET_PATH.findall(text)}):
            if f"/run/secrets/{name}" in mount_targets or name in compose_service.get("secrets", ()):
                continue
            full_name = f"{app.name}_{name}"
            app.secrets[name] = {"external": True, "name": full_name}
            compose_service.setdefault("secrets", []).append(name)
            if any(f" {full_name} " in command for command in app.preparations.get("Secrets", ())):
                continue
            read_command = f"docker exec {shlex.quote(container['Name'].lstrip('/'))} cat /run/secrets/{name}"
            app.prepare("Secrets", f"{read_command} | fairway secret create {full_name} -")
            app.note(
                "Compose copies some secrets into containers, where only their use shows. Check in the original file "
                "which other services have them."
            )

    def _add_networks(
        self, app: App, key: str, compose_service: JsonObject, container: JsonObject, service: str
    ) -> None:
        mode = container["HostConfig"].get("NetworkMode") or ""
        if mode in ("host", "none"):
            compose_service["network_mode"] = mode
            if mode == "host":
                mounts.allow(app, f"host-network {app.name}/{key}")
            return
        if mode.startswith("container:"):
            app.note(
                f"{key} shares another container's network. Put both on one network and use the other service's name."
            )
            return
        default_aliases = {key, service, container["Id"][:12], container["Name"].lstrip("/")}
        attachments: dict[str, JsonObject] = {}
        for name, endpoint in sorted(container["NetworkSettings"]["Networks"].items()):
            network = self._network_by_name.get(name) or {}
            definition: JsonObject = {}
            put_non_empty(
                definition,
                internal=network.get("Internal"),
                labels=without_namespaces(network.get("Labels"), _PREFIXES),
            )
            network_key = "default" if name == "bridge" else self._networks.define(app, name, app.networks, definition)
            attachments[network_key] = {
                "aliases": [name for name in endpoint.get("Aliases") or () if name not in default_aliases]
            }
            if (endpoint.get("IPAMConfig") or {}).get("IPv4Address"):
                app.note(f"{key} had the fixed address {endpoint['IPAddress']}. Use its name instead.")
        attachments = {name: entry if entry["aliases"] else {} for name, entry in attachments.items()}
        if attachments.keys() != {"default"} or any(attachments.values()):
            put_non_empty(compose_service, networks=attachments if any(attachments.values()) else list(attachments))
        if app.networks.get("default") == {}:
            del app.networks["default"]


def _ports(bindings: JsonObject) -> list[str]:
    """Converts Docker's port bindings, keyed like `80/tcp`, to Compose's short form."""
    ports = []
    for port, host_bindings in sorted(bindings.items(), key=lambda binding: int(binding[0].partition("/")[0])):
        target, _, protocol = port.partition("/")
        for host_binding in host_bindings or ():
            address = host_binding.get("HostIp") or ""
            address = f"[{address}]" if ":" in address else address
            address = "" if address in ("", "0.0.0.0", "[::]") else f"{address}:"  # noqa: S104 - nothing is bound
            published = f"{host_binding.get('HostPort') or ''}:" if address or host_binding.get("HostPort") else ""
            ports.append(f"{address}{published}{target}" + (f"/{protocol}" if protocol != "tcp" else ""))
    return list(dict.fromkeys(ports))


def _dependencies(label: str) -> list[str] | dict[str, JsonObject]:
    """Parses Compose's depends_on label, such as "db:service_healthy:false,cache:service_started:false"."""
    conditions = {}
    for entry in filter(None, label.split(",")):
        name, _, rest = entry.partition(":")
        conditions[name_of(name)] = rest.partition(":")[0] or "service_started"
    if all(condition == "service_started" for condition in conditions.values()):
        return list(conditions)
    return {name: {"condition": condition} for name, condition in conditions.items()}


def _restart(app: App, key: str, policy: JsonObject) -> str | None:
    if policy.get("Name") == "on-failure":
        count = policy.get("MaximumRetryCount")
        return f"on-failure:{count}" if count else "on-failure"
    return None  # use Fairway's default, which always restarts


def _deploy(settings: JsonObject, replicas: int) -> JsonObject:
    limits: JsonObject = {}
    reservations: JsonObject = {}
    put_non_empty(
        limits, cpus=cpus(settings.get("NanoCpus")), memory=size(settings.get("Memory")), pids=settings.get("PidsLimit")
    )
    put_non_empty(reservations, memory=size(settings.get("MemoryReservation")))
    resources: JsonObject = {}
    put_non_empty(resources, limits=limits, reservations=reservations)
    deploy: JsonObject = {}
    put_non_empty(deploy, replicas=replicas if replicas != 1 else None, resources=resources)
    return deploy
