"""Gives an app the generated secrets that belong to restored or renamed data. Pure.

A *generated* secret is one whose value the cluster made up, such as a database's password. A *staged* secret is a new
version that has not been given to its app yet.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from copy import deepcopy

from daemon.leader.orchestration.services.secrets import newest_of
from daemon.node.errors import Kind, Refused
from daemon.node.identity.file_sealing import FINGERPRINT_BYTES, same_content
from daemon.state.claims import has_held_data
from daemon.state.draft import Draft
from daemon.state.volumes.named import key_in_file
from daemon.workloads.commands.secrets import create_version, move_services
from proto.files_pb2 import FILE_KIND_SECRET
from proto.objects_pb2 import Service, TaskFile, Volume
from proto.trash_pb2 import SECRET_CHOICE_KEEP, SECRET_CHOICE_RESTORE, SecretChoice
from spec.formatting import names_text
from spec.http.files import all_files
from spec.volumes.storage import full_name

Reseal = Callable[[TaskFile, str], TaskFile]  # returns the secret's value, encrypted for another name


def stage_secrets(
    draft: Draft,
    files: Iterable[TaskFile],
    targets: Sequence[Volume],
    choice: SecretChoice.ValueType,
    reseal: Reseal,
) -> list[TaskFile]:
    """Returns new, unstored versions of those secrets that the app of `targets` lacks or must get back.

    Raises Refused if the app's other data may depend on a secret's current value, and the operator has not chosen which
    value to use, or if a value would be lost because another app has its name.
    """
    tenant = targets[0].meta.tenant
    app = targets[0].app
    staged: dict[str, TaskFile] = {}
    if app:
        for file in files:
            short_name = file.meta.name.removeprefix(f"{file.app}_")
            name = file.meta.name if short_name == file.meta.name else f"{app}_{short_name}"
            existing = newest_of(draft.store, tenant, FILE_KIND_SECRET, name)
            if existing is not None and existing.app not in ("", app, file.app) and choice != SECRET_CHOICE_KEEP:
                raise Refused(
                    f"these data come with secret {name}, and another app has taken that name. Remove it there first, "
                    "or add `--secrets keep` to give up the value",
                    Kind.CONFLICT,
                )
            if name in staged or (existing is not None and not (existing.generated and existing.app == app)):
                continue
            reencrypted_file = reseal(file, name)
            if existing is None or (
                not same_content(existing, reencrypted_file) and _should_replace(draft, existing, targets, choice)
            ):
                reencrypted_file.app = app
                reencrypted_file.generated = True
                reencrypted_file.outlives_app = file.outlives_app
                reencrypted_file.meta.labels.update(file.meta.labels)
                staged[name] = reencrypted_file
    return [*staged.values()]


def hold_secret(draft: Draft, file: TaskFile) -> str:
    """Stores a staged secret without giving it to its app yet, and returns its id."""
    stored = deepcopy(file)
    stored.meta.id = draft.new_id()
    stored.in_trash = True
    stored.fingerprint = file.fingerprint[:FINGERPRINT_BYTES]
    return draft.create(stored).meta.id


def release_secret(draft: Draft, file: TaskFile) -> None:
    """Makes a staged secret the newest version of its name, which its services get through new tasks."""
    existing = newest_of(draft.store, file.meta.tenant, file.kind, file.meta.name)
    if existing is None or (existing.app == file.app and not same_content(existing, file)):
        created = create_version(draft, file, existing, file.app)
        created.in_trash = False
        if existing is not None:
            move_services(draft, created, existing.version)


def _should_replace(
    draft: Draft, existing: TaskFile, targets: Sequence[Volume], choice: SecretChoice.ValueType
) -> bool:
    if choice:
        return choice == SECRET_CHOICE_RESTORE
    app = existing.meta.tenant, existing.app
    services = draft.store.table(Service).by("app", app)
    users = [
        service for service in services if any(mount.name == existing.meta.name for mount in all_files(service.spec))
    ]

    def may_depend(volume: Volume) -> bool:
        belongs_to_user = any(user.meta.name == volume.anonymous.service for user in users)
        return not services or belongs_to_user or bool(key_in_file(volume, users))

    if not any(map(may_depend, targets)):
        return False
    names = {target.meta.name for target in targets}
    others = (volume for volume in draft.store.table(Volume).by("app", app) if volume.meta.name not in names)
    if dependents := sorted(full_name(other) for other in others if has_held_data(other) and may_depend(other)):
        raise Refused(
            f"these data are from when secret {existing.meta.name} had another value, and "
            f"{names_text(dependents, 'volumes')} may need the present one. If these data hold that password, as a "
            "database does, add `--secrets restore`; otherwise `--secrets keep`",
            Kind.NOT_POSSIBLE,
        )
    return True
