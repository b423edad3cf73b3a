"""What a receiver hears is true when it is sent, and its last word about an outage is never "resolved"."""

from tests.simulated.alerts import Watch
from tests.simulated.health.apps import app, pinned_to, runs


def test_a_service_that_has_given_up_is_not_called_resolved(make, receivers):
    cluster = make()
    gives_up = {"restart_policy": {"condition": "on-failure", "max_attempts": 3}}
    cluster.deploy(app(api=runs("exit 1", deploy=gives_up)), "--detach")
    cluster.sleep(14 * 60)
    assert receivers.titles("chat") == ["[CRITICAL] restart-loop shop/api", "[CRITICAL] below-replicas shop/api"]


def lose_the_host_of_a_service(cluster):
    cluster.deploy(app(db=pinned_to("host-2")))
    cluster["host-2"].cut_power()
    assert Watch(cluster).fires("below-replicas").explained_by


def test_an_outage_is_sent_when_its_lost_host_is_removed(make, receivers):
    lose_the_host_of_a_service(cluster := make(workers=1))
    cluster.fairway("node", "rm", "--force", "host-2")
    cluster.sleep(20)
    ended = "[RESOLVED] host-down host-2, by removal"
    assert receivers.titles("chat")[1:] == ["[CRITICAL] below-replicas shop/db", ended]


def test_removing_a_broken_app_is_not_reported_as_a_recovery(make, receivers):
    cluster = make()
    cluster.deploy(app(db=pinned_to("none")), "--detach")
    cluster.wait(lambda: receivers.titles("chat"), "the outage is sent", 300)
    cluster.fairway("rm", "shop")
    cluster.sleep(20)
    assert receivers.titles("chat")[1:] == ["[RESOLVED] below-replicas shop/db, by removal"]
    assert "\nRemoved after " in receivers.bodies["chat"][-1]["text"]
    assert "ago (removed)" in cluster.fairway("alert", "ls", "--all").stdout


def test_an_outage_is_sent_if_its_host_is_back_and_the_service_is_not(make, receivers):
    cluster = make(workers=1)
    cluster.deploy(app(db=runs("sleep 200; exec httpd -f -p 8000", expose=["8000"]) | pinned_to("host-2")), "-d")
    cluster.sleep(5)
    cluster["host-2"].cut_power()
    Watch(cluster).fires("below-replicas")
    cluster["host-2"].power_on()
    cluster.sleep(150)
    assert receivers.titles("chat")[1:] == ["[CRITICAL] below-replicas shop/db", "[RESOLVED] host-down host-2"]


def test_a_silenced_cause_hides_nothing(make, receivers):
    lose_the_host_of_a_service(cluster := make(workers=1))
    cluster.fairway("alert", "silence", "host-2")
    cluster.sleep(20)
    assert receivers.titles("chat")[1:] == ["[CRITICAL] below-replicas shop/db"]


def test_short_outages_of_a_host_add_up_to_one_alert(make, receivers):
    cluster = make(workers=1)
    cluster.deploy(app(db=pinned_to("host-2")))
    for _ in range(10):
        cluster["host-2"].cut_power()
        cluster.sleep(25)
        cluster["host-2"].power_on()
        cluster.sleep(25)
    assert receivers.titles("chat") == ["[CRITICAL] host-down host-2"]
    Watch(cluster).all_resolve()


def test_crashes_that_are_minutes_apart_are_a_restart_loop(make, receivers):
    cluster = make()
    cluster.deploy(app(api=runs("sleep 330; exit 1")))
    cluster.sleep(3 * 330 + 60)
    assert receivers.titles("chat") == ["[WARNING] restart-loop shop/api"]


def test_long_outages_of_a_host_that_keep_coming_are_not_a_message_each(make, receivers):
    cluster = make(workers=1)
    for _ in range(8):
        cluster["host-2"].cut_power()
        cluster.sleep(60)
        cluster["host-2"].power_on()
        cluster.sleep(60)
    fired, resolved = "[CRITICAL] host-down host-2", "[RESOLVED] host-down host-2"
    assert receivers.titles("chat") == [fired, resolved, fired]  # only its return shows that it keeps coming back
    Watch(cluster).all_resolve()


def test_a_task_that_runs_out_of_memory_every_twelve_minutes_is_not_a_message_each(make, receivers):
    cluster = make()
    cluster.deploy(app(api=runs("sleep 720; tail /dev/zero", mem_limit="64m")))
    cluster.sleep(5 * 720 + 120)
    fired, resolved, *later = receivers.titles("chat")
    assert fired.endswith("] oom-kill shop/api") and resolved == "[RESOLVED] oom-kill shop/api"
    # The second alert stays. It becomes critical if the leader looks while the task is restarting.
    warning, critical = "[WARNING] oom-kill shop/api", "[CRITICAL] oom-kill shop/api"
    assert later in ([warning], [critical], [warning, critical])


def test_an_alert_names_the_task_that_fails_now(make):
    cluster = make()
    watch = Watch(cluster)
    cluster.deploy(app(api=runs("sleep infinity", scale=2)))
    for slot in (1, 2):
        for _ in range(3):
            cluster.container(next(each for each in cluster.serving("shop/api") if each.slot == slot)).kill(slot)
            cluster.sleep(20)
        cluster.sleep(40)
        alert = watch.fires("restart-loop")
        assert alert.task == f"api.{slot}" and alert.reason.endswith(f"exit code {slot}")
    assert watch.news == [("restart-loop", "shop/api")]


def test_the_majority_alert_names_the_voter_that_is_missing_now(make):
    cluster = make(hosts=3)
    watch, (first, second) = Watch(cluster), cluster.followers()
    first.cut_power()
    before = watch.fires("majority-at-risk")
    second.cut_power()
    first.power_on()
    cluster.sleep(60)
    after = watch.fires("majority-at-risk")
    assert after.meta.id == before.meta.id
    assert f"without {first.name}" in before.reason and f"without {second.name}" in after.reason
