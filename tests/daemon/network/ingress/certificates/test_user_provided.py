"""What a deploy may do with a certificate that is not valid, or not in order."""

from __future__ import annotations

from copy import deepcopy

import pytest

from daemon.network.ingress.certificates.own_certificate_expiry import certificate_warnings
from daemon.node.errors import Refused
from daemon.node.identity.authority import cluster_of
from proto.http_pb2 import RouteTls
from proto.process import clock
from raft.transaction import TransactionBuilder
from tests.daemon.cluster_model import ClusterModel
from tests.ingress.pem_files import MIDDLE, make


def warnings(days, first="", **settings):
    model, site = ClusterModel(), make("a.test", MIDDLE, days)
    cluster = deepcopy(cluster_of(model.store))
    for name, value in settings.items():
        setattr(cluster, name, value)
    model.apply(TransactionBuilder().update(cluster))
    tls, content = RouteTls(certificate={"name": "site"}), (first + site.pem + site.key()).encode()
    return certificate_warnings(model.store, [tls, tls], lambda _: content, clock.unix_ms())


@pytest.mark.parametrize("days", [(-90, -1), (1, 90)])
def test_one_that_is_not_valid_is_refused_only_in_a_strict_cluster(days):
    assert len(warnings(days)) == 1
    with pytest.raises(Refused, match="a strict cluster takes only valid certificates"):
        warnings(days, strict=True)


@pytest.mark.parametrize(
    ("days", "count"), [((-80, 10), 1), ((-70, 20), 0), ((-0.5, 0.5), 0), ((-0.9, 0.1), 1), ((0.001, 9), 0)]
)
def test_the_warning_suits_the_lifetime(days, count):
    assert len(warnings(days, strict=True)) == count


def test_another_order_waits_until_all_hosts_can_serve_it():
    assert not warnings((-1, 90), feature_level=6)
    assert not warnings((-1, 90), MIDDLE.pem, feature_level=7)
    with pytest.raises(Refused, match="need feature level 7"):
        warnings((-1, 90), MIDDLE.pem, feature_level=6)
