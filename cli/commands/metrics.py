"""Implements `metrics`, which prints a host's metrics or the configuration for Prometheus and Grafana."""

from __future__ import annotations

import argparse
import json
import shlex
from collections.abc import Sequence
from pathlib import Path, PurePosixPath

from cli import prometheus
from cli.connection import connect
from cli.printing import output
from connection.failure import EXIT_OK, EXIT_USAGE, CommandFailed
from proto import control_pb2, doctor_pb2
from proto import objects_pb2 as objects
from proto.contexts_pb2 import GetContextRequest
from proto.rules.addresses import API_NAME, host_port_text
from proto.rules.scraping import CLUSTER_WIDE, HOSTS_PATH, METRICS_NAME, SERVICES_PATH

FOLDER = "/etc/prometheus/fairway"
_BUNDLED_FILES = {"rules": "rules.yaml", "dashboard": "dashboard.json"}


def metrics(options: argparse.Namespace) -> int:
    if sum(map(bool, (options.node, options.prometheus_config, options.print))) > 1:
        raise CommandFailed("metrics", "give only one of HOST, --prometheus-config and --print", EXIT_USAGE)
    if options.folder and not options.prometheus_config:
        raise CommandFailed("metrics", "--folder needs --prometheus-config", EXIT_USAGE)
    if options.prometheus_config:
        text = _configuration(options)
    elif options.print == "ca":
        text = connect(options).read("read the CA").GetContext(GetContextRequest()).ca_pem.decode()
        if not text:
            raise CommandFailed("read the CA", "the cluster has no leader at the moment; try again")
    elif options.print:
        text = Path(prometheus.__file__).with_name(_BUNDLED_FILES[options.print]).read_text("utf-8")
    else:
        text = connect(options).read("read metrics").ReadMetrics(doctor_pb2.ReadMetricsRequest(node=options.node)).text
    print(text, end="")
    return EXIT_OK


def _configuration(options: argparse.Namespace) -> str:
    operation = "print the Prometheus configuration"
    reply = connect(options).read(operation).GetCluster(control_pb2.GetClusterRequest())
    nodes = sorted(reply.nodes, key=lambda node: node.meta.name)
    metrics_nodes = [node for node in nodes if node.description.metrics_port.number]
    voters = [node for node in metrics_nodes if node.role == objects.NODE_ROLE_VOTER]
    explanation = "runs a release before 0.6, or its [metrics] port is 0 or taken; see `fairway doctor`"
    if not voters:
        raise CommandFailed(operation, f"no voter serves metrics: each {explanation}")
    if hosts_without_metrics := [node.meta.name for node in nodes if not node.description.metrics_port.number]:
        suffix = f" (and {len(hosts_without_metrics) - 1} more)" if hosts_without_metrics[1:] else ""
        output.warn(f"host {hosts_without_metrics[0]}{suffix} serves no metrics: it {explanation}")
    addresses = [host_port_text(node.address, node.description.metrics_port.number) for node in voters]
    return configuration(reply.cluster.meta.name, addresses, PurePosixPath(options.folder or FOLDER))


def configuration(cluster: str, voters: Sequence[str], folder: PurePosixPath) -> str:
    """Returns a complete prometheus.yml.

    Only voters' certificates contain API_NAME, so a worker cannot impersonate the service discovery endpoint.
    """
    token, ca, rules = (str(folder / name) for name in ("token", "ca.pem", "rules.yaml"))
    authorization = f"authorization: {{type: Bearer, credentials_file: {json.dumps(token)}}}"

    def tls(name: str) -> str:
        return f"tls_config: {{ca_file: {json.dumps(ca)}, server_name: {name}}}"

    def discovery(path: str) -> str:
        return "".join(
            f"      - url: {json.dumps(f'https://{voter}{path}')}\n"
            f"        refresh_interval: 15s\n        {authorization}\n        {tls(API_NAME)}\n"
            for voter in voters
        )

    return f"""\
# Create these files, and let Prometheus read them:
#   fairway auth token create prometheus --role viewer --valid never -q > {shlex.quote(token)}
#   fairway metrics --print ca > {shlex.quote(ca)}
#   fairway metrics --print rules > {shlex.quote(rules)}
rule_files:
  - {json.dumps(rules)}
scrape_configs:
  - job_name: {json.dumps(f"fairway-{cluster}")}
    scrape_interval: 15s
    scheme: https
    {authorization}
    {tls(METRICS_NAME)}
    # Only the leader serves these. Without the host's name, the next leader continues the same series.
    metric_relabel_configs:
      - {{source_labels: [__name__], regex: "{CLUSTER_WIDE}", target_label: instance, replacement: ""}}
    http_sd_configs:
{discovery(HOSTS_PATH)}\
  # The tasks of services with x-fairway.metrics. They are not sent the token.
  - job_name: {json.dumps(f"fairway-{cluster}-services")}
    scrape_interval: 15s
    http_sd_configs:
{discovery(SERVICES_PATH)}"""
