"""Converts Docker Swarm services into apps: one per stack, and one per standalone service.

https://docs.docker.com/reference/api/engine/version/v1.41/#tag/Service has the fields. In the converter, `key` is a
service's name in the generated Compose file. An `App` collects that file's content, the commands that the user must run
beforehand (`prepare`), and notes about what is not migrated (`note`).
"""

from __future__ import annotations

import base64
import posixpath
import re
import shlex
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from cli.migration import mounts, volumes
from cli.migration.app import App, Copy, JsonObject, duration, escaped, name_of, put_non_empty
from cli.migration.docker_api import Docker
from cli.migration.hidden_values import arguments, environment
from cli.migration.resource_owners import ResourceOwners, without_namespaces
from cli.migration.service_settings import (
    check_templates,
    healthcheck,
    image_of,
    logging,
    note_unhandled_settings,
    ulimits,
)
from cli.migration.swarm_deploy import PREFIXES, deploy_of, ports_of
from spec.templates import placeholders_in

STACK = "com.docker.stack.namespace"
_WAIT_UNTIL_STOPPED = (
    "while docker ps -q -f {} | grep -q .; do sleep 1; done; "  # waits until no container matches the filter
)
_CONTAINER_KEYS = """Image Labels Command Args Hostname Env Dir User Groups TTY OpenStdin ReadOnly Mounts StopSignal
StopGracePeriod Healthcheck Hosts DNSConfig Secrets Configs Isolation Init Sysctls CapabilityAdd CapabilityDrop Ulimits
Privileges"""
_TASK_KEYS = "ContainerSpec Resources RestartPolicy Placement ForceUpdate Runtime Networks LogDriver"


@dataclass(frozen=True)
class Swarm:
    """Holds the API responses of a Swarm manager."""

    info: JsonObject
    services: list[JsonObject]
    tasks: list[JsonObject]
    nodes: list[JsonObject]
    networks: list[JsonObject]
    configs: list[JsonObject]
    images: list[JsonObject]
    volumes: JsonObject  # only the queried host's

    @classmethod
    def read(cls, docker: Docker) -> Swarm | None:
        """Reads the Swarm's state. Returns None if this host is not a manager."""
        info = docker.get("/info")
        if not (info.get("Swarm") or {}).get("ControlAvailable"):
            return None
        kinds = ("services", "tasks", "nodes", "networks", "configs")
        lists: dict[str, list[JsonObject]] = {kind: docker.get(f"/{kind}") or [] for kind in kinds}
        images = docker.get("/images/json") or []
        volumes = docker.get("/volumes") or {}
        return cls(info=info, images=images, volumes=volumes, **lists)


def apps_of(swarm: Swarm, digests: bool = False) -> list[App]:
    """Returns the apps sorted by name. `digests` pins images by digest."""
    converter = _Converter(swarm, digests)
    for service in sorted(swarm.services, key=lambda service: str(service["Spec"]["Name"])):
        converter.service(service)
    return [converter.apps[name] for name in sorted(converter.apps)]


class _Converter:
    def __init__(self, swarm: Swarm, digests: bool) -> None:
        self._swarm = swarm
        self._digests = digests
        self._hosts = {node["ID"]: node["Description"]["Hostname"] for node in swarm.nodes}
        self._local_node_id = swarm.info["Swarm"]["NodeID"]
        self._network_by_id = {network["Id"]: network for network in swarm.networks}
        self._configs = {config["ID"]: config["Spec"] for config in swarm.configs}
        self._registry_images = {
            tag for image in swarm.images if image.get("RepoDigests") for tag in image["RepoTags"] or ()
        }
        self._local_images = {tag for image in swarm.images for tag in image["RepoTags"] or ()} - self._registry_images
        self._drivers = volumes.drivers(swarm.volumes)
        self._volumes = ResourceOwners()
        self._networks = ResourceOwners()
        self._mentioned_words = _words_in_settings(swarm)
        self.apps: dict[str, App] = {}
        for service in swarm.services:
            app = self._app_name(service["Spec"])
            task = service["Spec"]["TaskTemplate"]
            for mount in (task.get("ContainerSpec") or {}).get("Mounts") or ():
                if mount["Type"] == "volume" and mount.get("Source"):
                    self._volumes.used(mount["Source"], app, (mount.get("VolumeOptions") or {}).get("Labels"))
            for network in self._network_entries(service["Spec"]):
                self._networks.used(network["Name"], app, network.get("Labels"))

    @staticmethod
    def _app_name(spec: JsonObject) -> str:
        return name_of((spec.get("Labels") or {}).get(STACK) or spec["Name"])

    def _network_entries(self, spec: JsonObject) -> Iterator[JsonObject]:
        for target in spec["TaskTemplate"].get("Networks") or spec.get("Networks") or ():
            network = self._network_by_id.get(target["Target"])
            if network is not None and not network.get("Ingress"):
                yield network | {"Aliases": target.get("Aliases") or []}

    def service(self, service: JsonObject) -> None:
        spec = service["Spec"]
        stack = (spec.get("Labels") or {}).get(STACK, "")
        app_name = self._app_name(spec)
        app = self.apps.setdefault(
            app_name, App(app_name, f"the stack {stack}" if stack else f"the service {spec['Name']}")
        )
        key = name_of(spec["Name"].removeprefix(f"{stack}_"))
        task = spec["TaskTemplate"]
        container = task.get("ContainerSpec")
        if container is None:
            app.note(f"{key} is a Docker plugin, not a container. It is left out.")
            return
        digest = container["Image"].partition("@")[2] if self._digests else ""
        as_typed = (spec.get("Labels") or {}).get("com.docker.stack.image", "")
        compose_service: JsonObject = {"image": image_of(container["Image"], as_typed, digest=digest)}
        app.services[key] = compose_service
        self._add_container_settings(app, key, compose_service, container)
        self._add_mounts(app, key, compose_service, service)
        self._add_configs_and_secrets(app, key, compose_service, service)
        self._add_networks(app, key, compose_service, spec)
        put_non_empty(compose_service, ports=ports_of(service))
        put_non_empty(compose_service, logging=logging(app, key, task.get("LogDriver")))
        put_non_empty(compose_service, deploy=deploy_of(app, key, spec, self._swarm.nodes))
        note_unhandled_settings(app, key, task, _TASK_KEYS.split())
        note_unhandled_settings(app, key, container, _CONTAINER_KEYS.split())
        check_templates(app, key, container)
        self._add_image_transfer(app, compose_service["image"].partition("@")[0], service)
        self._add_lifecycle_commands(app, spec)

    def _add_container_settings(self, app: App, key: str, compose_service: JsonObject, container: JsonObject) -> None:
        dns = container.get("DNSConfig") or {}
        put_non_empty(
            compose_service,
            entrypoint=arguments(app, key, container.get("Command")),
            command=arguments(app, key, container.get("Args")),
            environment=environment(app, key, container.get("Env") or ()),
            user=container.get("User"),
            group_add=container.get("Groups"),
            working_dir=container.get("Dir"),
            hostname=escaped(container.get("Hostname") or ""),
            tty=container.get("TTY"),
            stdin_open=container.get("OpenStdin"),
            read_only=container.get("ReadOnly"),
            init=container.get("Init"),
            stop_signal=container.get("StopSignal"),
            stop_grace_period=None if (grace := duration(container.get("StopGracePeriod"))) in ("", "10s") else grace,
            healthcheck=healthcheck(container.get("Healthcheck")),
            extra_hosts=[":".join(reversed(entry.split(" ", 1))) for entry in container.get("Hosts") or ()],
            dns=dns.get("Nameservers"),
            dns_search=dns.get("Search"),
            dns_opt=dns.get("Options"),
            cap_add=container.get("CapabilityAdd"),
            cap_drop=container.get("CapabilityDrop"),
            sysctls=container.get("Sysctls"),
            ulimits=ulimits(container.get("Ulimits")),
            labels={
                name: escaped(value) for name, value in without_namespaces(container.get("Labels"), PREFIXES).items()
            },
        )
        if any((container.get("Privileges") or {}).values()):
            app.note(f"{key} has SELinux or Windows credential settings, which Fairway does not support.")

    def _data_host(self, service: JsonObject) -> tuple[mounts.DataHost, list[str]]:
        """Returns the host of the first running task, and the names of the service's other hosts."""
        tasks = [task for task in self._swarm.tasks if task["ServiceID"] == service["ID"] and task.get("NodeID")]
        tasks.sort(key=lambda task: (task["Status"]["State"] != "running", task.get("Slot", 0), task["NodeID"]))
        running_tasks = [task for task in tasks if task["Status"]["State"] == "running"] or tasks[:1]
        nodes = list(dict.fromkeys(task["NodeID"] for task in running_tasks)) or [self._local_node_id]
        names = [self._hosts.get(node, node) for node in nodes]
        return mounts.DataHost(names[0], nodes[0] == self._local_node_id, readable=False), names[1:]

    def _add_mounts(self, app: App, key: str, compose_service: JsonObject, service: JsonObject) -> None:
        data_host, other_hosts = self._data_host(service)
        name = service["Spec"]["Name"]
        wait_command = _WAIT_UNTIL_STOPPED.format(f"label=com.docker.swarm.service.name={name}")
        global_service = "Global" in service["Spec"]["Mode"]
        for mount in service["Spec"]["TaskTemplate"]["ContainerSpec"].get("Mounts") or ():
            source = mount.get("Source") or ""
            target = mount["Target"]
            read_only = bool(mount.get("ReadOnly"))
            if mount["Type"] == "tmpfs":
                options = mount.get("TmpfsOptions") or {}
                mounts.add_tmpfs(compose_service, target, options.get("SizeBytes") or 0, options.get("Mode") or 0)
            elif mount["Type"] == "bind":
                mounts.bind(
                    app, key, compose_service, (source, target, read_only), data_host, lambda tar: wait_command + tar
                )
            elif mount["Type"] != "volume":
                app.note(f"{key} mounts {source or target} as {mount['Type']}, which Fairway does not support.")
            elif not source:
                compose_service.setdefault("volumes", []).append(escaped(target))
            else:
                options = mount.get("VolumeOptions") or {}
                driver_config = options.get("DriverConfig") or {}
                driver = (driver_config.get("Name") or "", driver_config.get("Options") or {})
                driver = self._drivers.get(source, driver) if not driver_config else driver
                remote = volumes.remote(app, *driver)
                volume = self._volumes.define(app, source, app.volumes, remote or {})
                no_copy = bool(options.get("NoCopy"))
                compose_service.setdefault("volumes", []).append(
                    mounts.named_volume(volume, target, read_only, no_copy)
                )
                if placeholders_in(source):
                    app.volumes[volume] = {"name": escaped(source), **(remote or {})}
                    app.note(
                        f"{key} mounts volumes that are named by the template {source}. The new ones start empty. If "
                        "you need the data, load it with `fairway volume import`."
                    )
                elif remote is None:
                    self._add_copy(app, (key, volume, source), driver, data_host, other_hosts, global_service)

    def _add_copy(
        self,
        app: App,
        names: tuple[str, str, str],
        driver: tuple[str, Mapping[str, str]],
        data_host: mounts.DataHost,
        other_hosts: list[str],
        is_global: bool,
    ) -> None:
        key, volume, source = names
        if self._volumes.owner(source) != app.name or any(copy.volume == volume for copy in app.copies):
            return
        if is_global:
            app.note(
                f"{key} runs on every host and has a separate volume {source} on each. The new ones start empty. If "
                "you need the data, copy it into the running tasks with `fairway cp`."
            )
            return
        wait_command = _WAIT_UNTIL_STOPPED.format(f"volume={source}")
        command = data_host.run(wait_command + volumes.archive_of(app, source, *driver))
        app.copies.append(Copy(volume, f"the volume {source} on {data_host.host}", command))
        if other_hosts:
            app.note(
                f"{key} runs on {', '.join([data_host.host, *other_hosts])}, and each of them has its own volume "
                f"{source}. Here it is one volume on one host, with the data from {data_host.host}."
            )

    def _add_configs_and_secrets(self, app: App, key: str, compose_service: JsonObject, service: JsonObject) -> None:
        container = service["Spec"]["TaskTemplate"]["ContainerSpec"]
        for reference in container.get("Configs") or ():
            if reference.get("File") is None:
                app.note(
                    f"{key} uses the config {reference['ConfigName']} as a credential, which Fairway does not support."
                )
                continue
            name = _without_app_prefix(app.name, reference["ConfigName"])
            text = base64.b64decode((self._configs.get(reference["ConfigID"]) or {}).get("Data") or "")
            file = _file_name(name, reference["File"]["Name"])
            if app.files.get(file, text) != text:
                file = name
            app.files[file] = text
            app.configs[name] = {"file": f"./{file}"}
            compose_service.setdefault("configs", []).append(_file_mount_entry(name, reference["File"], f"/{name}"))
            if (self._configs.get(reference["ConfigID"]) or {}).get("Templating"):
                app.note(f"The config {name} is a Swarm template. Replace the placeholders with their values.")
        data_host, _ = self._data_host(service)
        for reference in container.get("Secrets") or ():
            name = _without_app_prefix(app.name, reference["SecretName"])
            full_name = reference["SecretName"]
            app.secrets[name] = {"external": True} | ({"name": full_name} if name != full_name else {})
            target: JsonObject = reference.get("File") or {"Name": name}
            compose_service.setdefault("secrets", []).append(_file_mount_entry(name, target, name))
            path = posixpath.join("/run/secrets", target["Name"])
            find_container = (
                f"docker ps -q -f label=com.docker.swarm.service.name={service['Spec']['Name']} | head -n 1"
            )
            read_command = data_host.run(f'docker exec "$({find_container})" cat {shlex.quote(path)}')
            commands = [line for lines in app.preparations.values() for line in lines]
            if not any(line.endswith(f" fairway secret create {full_name} -") for line in commands):
                app.prepare("Secrets", f"{read_command} | fairway secret create {full_name} -")

    def _add_networks(self, app: App, key: str, compose_service: JsonObject, spec: JsonObject) -> None:
        attachments: dict[str, JsonObject] = {}
        for network in self._network_entries(spec):
            if network["Name"] in ("host", "none"):
                compose_service["network_mode"] = network["Name"]
                if network["Name"] == "host":
                    mounts.allow(app, f"host-network {app.name}/{key}")
                return
            definition: JsonObject = {}
            put_non_empty(
                definition, internal=network.get("Internal"), labels=without_namespaces(network.get("Labels"), PREFIXES)
            )
            name = self._networks.define(app, network["Name"], app.networks, definition)
            aliases = [alias for alias in network["Aliases"] if alias not in (key, spec["Name"])]
            if spec["Name"] != key and spec["Name"] in self._mentioned_words:
                aliases.append(spec["Name"])
            attachments[name] = {"aliases": aliases} if aliases else {}
            if "encrypted" in (network.get("Options") or {}):
                app.note(
                    "The Swarm encrypts single networks. `fairway network encryption set wireguard` encrypts all "
                    "traffic between hosts."
                )
        if attachments.keys() != {"default"} or any(attachments.values()):
            put_non_empty(compose_service, networks=attachments if any(attachments.values()) else list(attachments))
        if app.networks.get("default") == {}:
            del app.networks["default"]

    def _add_image_transfer(self, app: App, image: str, service: JsonObject) -> None:
        """Adds a step that copies the image from a Docker host, if it did not come from a registry."""
        tagged = image if ":" in image.rpartition("/")[2] else f"{image}:latest"
        has_digest = "@sha256:" in service["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"]
        if has_digest or tagged in self._registry_images:
            return
        data_host, _ = self._data_host(service)
        if tagged in self._local_images:
            data_host = mounts.DataHost(self._swarm.info["Name"], True)
        app.prepare("Images that no registry has", f"{data_host.run(f'docker save {image}')} | fairway image load -")

    def _add_lifecycle_commands(self, app: App, spec: JsonObject) -> None:
        """Adds the commands that stop, restart and remove the service."""
        name = spec["Name"]
        mode = spec["Mode"]
        if "Replicated" in mode:
            replicas = (mode["Replicated"] or {}).get("Replicas", 1)
            _append(app.stops, "docker service scale --detach", f"{name}=0")
            _append(app.starts_again, "docker service scale --detach", f"{name}={replicas}")
        elif "Global" in mode:  # no host has this label, so the constraint stops all tasks
            app.stops.append(f"docker service update --detach --constraint-add node.labels.moved==yes {name}")
            app.starts_again.append(f"docker service update --detach --constraint-rm node.labels.moved==yes {name}")
        stack = (spec.get("Labels") or {}).get(STACK)
        removal = f"docker stack rm {stack}" if stack else f"docker service rm {name}"
        if removal not in app.removals:
            app.removals.append(removal)


def _append(commands: list[str], command: str, argument: str) -> None:
    """Appends the argument to an existing use of `command`, or else adds a new command."""
    index = next((number for number, line in enumerate(commands) if line.startswith(command)), None)
    if index is None:
        commands.append(f"{command} {argument}")
    else:
        commands[index] += f" {argument}"


def _words_in_settings(swarm: Swarm) -> frozenset[str]:
    """Returns the words in all environments, commands and configs, which may include full service names."""
    words: set[str] = set()
    for service in swarm.services:
        container = service["Spec"]["TaskTemplate"].get("ContainerSpec") or {}
        for text in [*(container.get("Env") or ()), *(container.get("Args") or ()), *(container.get("Command") or ())]:
            words.update(re.findall(r"[\w-]+", text))
    for config in swarm.configs:
        words.update(re.findall(r"[\w-]+", base64.b64decode(config["Spec"].get("Data") or "").decode(errors="replace")))
    return frozenset(words)


def _without_app_prefix(app: str, name: str) -> str:
    return name.removeprefix(f"{app}_") or name


def _file_name(key: str, target: str) -> str:
    base_name = target.rpartition("/")[2]
    return base_name if "." in base_name else key


def _file_mount_entry(key: str, file: JsonObject, default_target: str) -> str | JsonObject:
    """Returns a service's config or secret entry, in the short form if it has only default settings."""
    entry: JsonObject = {}
    put_non_empty(
        entry,
        target=file["Name"] if file["Name"] not in (default_target, key) else None,
        uid=file.get("UID") if file.get("UID") != "0" else None,
        gid=file.get("GID") if file.get("GID") != "0" else None,
        mode=file.get("Mode") if file.get("Mode") not in (None, 0o444) else None,
    )
    return {"source": key} | entry if entry else key
