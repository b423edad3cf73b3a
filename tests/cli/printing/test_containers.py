"""What `fairway show` says of what surrounds a container."""

from __future__ import annotations

from cli.printing import containers as container_text
from proto import objects_pb2


def test_what_surrounds_a_container_in_words() -> None:
    spec = objects_pb2.ServiceSpec(networks=["default", "shared"], external_networks={"shared": "id"})
    assert container_text.format_networks(spec) == "default, shared (another app's)"
    container = objects_pb2.ContainerSpec(
        post_start=[objects_pb2.Hook(command=["./warm", "up"])],
        pre_stop=[objects_pb2.Hook(command=["x" * 100])],
        logging=objects_pb2.Logging(size_bytes_max=10 << 20, files_max=3, compress=True),
        shares=objects_pb2.KernelShares(cpus="0-3", cpu_shares=512, cpu_period_us=20_000, swap_bytes=-1),
    )
    assert container_text.format_hooks(container) == f"post_start ./warm up, pre_stop {'x' * 57}..."
    assert container_text.format_logging(container) == "at most 3 files, files of 10M, compressed"
    assert container_text.format_shares(container.shares) == (
        "cores 0-3, 512 CPU shares, CPU period 20000 us, swap unbounded"
    )
    isolation = objects_pb2.Isolation(runtime="crun", user_namespace=True)
    assert container_text.format_isolation(isolation) == "runtime crun, user namespace"
    assert container_text.format_sharing(objects_pb2.Sharing(processes="web", ipc="web")) == "processes and IPC of web"
    command = objects_pb2.StringList(values=["up"])
    assert container_text.format_init_task(objects_pb2.InitTask(image="migrate:1", command=command)) == "migrate:1 up"
    assert container_text.format_init_task(objects_pb2.InitTask(command=command)) == "up"


def test_what_is_not_said_is_not_shown() -> None:
    container = objects_pb2.ContainerSpec()
    assert container_text.format_hooks(container) == container_text.format_logging(container) == ""
    assert container_text.format_shares(container.shares) == ""
    assert (
        container_text.format_isolation(container.isolation) == container_text.format_sharing(container.sharing) == ""
    )
    container.logging.driver = objects_pb2.Logging.DRIVER_NONE
    assert container_text.format_logging(container) == "not kept"
    container.logging.Clear()
    container.logging.SetInParent()
    assert container_text.format_logging(container) == "as the hosts say"


def test_where_logs_are_sent_and_how_much_of_them_is_shown() -> None:
    container = objects_pb2.ContainerSpec(
        logging=objects_pb2.Logging(
            driver=objects_pb2.Logging.DRIVER_SYSLOG, age_s_max=3600, lines_per_s_max=100, bytes_per_s_max=1 << 20
        )
    )
    said = "syslog, a new file after 1h, 100 lines a second, 1M a second"
    assert container_text.format_logging(container) == said
