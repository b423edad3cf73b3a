"""Each backup recipe with its real program: back up under writes, migrate, destroy the data files, restore, compare."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import pytest

from lab.oci_archive import RootFilesystem
from spec.volumes.backup_recipes import RECIPES
from tests.system.cluster import Cluster, run_in_task
from tests.volumes import database_images, recipe_images
from tests.volumes.recipe_lab import PASSWORD, cluster_with_target

pytestmark = [pytest.mark.lab, pytest.mark.release]


@dataclass(frozen=True)
class Database:
    """Scripts for its task. `write` raises two counters together, and `counters` prints both."""

    image: Callable[[], RootFilesystem]
    service: dict[str, Any]
    fill: str
    write: str
    counters: str
    describe: str  # all else that a restore must bring back, and nothing more
    migrate: str
    destroy: str


PSQL = "psql -U owner -XqAt -v ON_ERROR_STOP=1"
WAIT_POSTGRES = "until pg_isready -h 127.0.0.1; do sleep 0.2; done"
MARIADB = "MYSQL_PWD=$MARIADB_ROOT_PASSWORD mariadb -uroot -BN"
MYSQL = "MYSQL_PWD=$MYSQL_ROOT_PASSWORD mysql -uroot -h127.0.0.1 -BN"
MONGO = 'mongo --quiet -u owner -p "$MONGO_INITDB_ROOT_PASSWORD" --authenticationDatabase admin shop --eval'
VALKEY = "REDISCLI_AUTH=secret valkey-cli"
SQLITE = "sqlite3 -cmd '.timeout 10000'"


def tablespace(folder: str) -> str:
    return f"""mkdir {folder}; chown $(stat -c %u $PGDATA) {folder}
        {PSQL} -c "create tablespace space location '{folder}'" -c 'create table spaced tablespace space as select 5'"""


DATABASES = {
    "postgres": Database(
        recipe_images.postgres,
        {"command": ["sh", "-e", "/entrypoint"], "environment": {"POSTGRES_USER": "owner"}, "stop_signal": "SIGINT"},
        fill=f"""{PSQL} -c "create role app login password 'x'" -c 'create database second owner app'
            {PSQL} -c 'create table notes as select 7 as n; alter table notes owner to app'
            {PSQL} -d second -c "create table users (id int primary key, name text); alter table users owner to app;
                insert into users values (1, 'CREATE ROLE \\"owner\\";')"
            {PSQL} -d shop -c 'create table a as select 0 as n; create table b as select 0 as n'
            {PSQL} -c 'create database archive' -c 'alter database archive set default_transaction_read_only = on'
            {tablespace("/data/space")}
            echo '# a setting' >>$PGDATA/pg_hba.conf""",
        write=f"{PSQL} -d shop -c 'update a set n = n + 1; update b set n = n + 1'",
        counters=f"{PSQL} -d shop -c 'select n from a' -c 'select n from b'",
        describe=f"""{PSQL} -c '\\du' -c 'select datname from pg_database order by 1' -c '\\dt' -c 'table notes'
            {PSQL} -d second -c '\\dt' -c 'table users'; tail -n 1 $PGDATA/pg_hba.conf
            {PSQL} -c '\\drds' -c '\\db' -c 'table spaced'""",
        migrate=f"""{PSQL} -d second -c 'create table orders (id int references users); create table loose ()'
            {PSQL} -c 'create role later' -c 'create database third'""",
        destroy="cd $PGDATA; rm -r base; echo broken >global/pg_control",
    ),
    "mariadb": Database(
        recipe_images.mariadb,
        {
            "command": ["sh", "-e", "/entrypoint"],
            "environment": {"MARIADB_ROOT_PASSWORD": "secret", "MARIADB_USER": "web", "MARIADB_PASSWORD": "first"},
            "healthcheck": {
                # By TCP, which the temporary server of a new volume does not answer.
                "test": "mariadb --defaults-extra-file=/data/mysql/.my-healthcheck.cnf -h 127.0.0.1 -e 'select 1'",
                "interval": "1s",
                "start_period": "2m",
            },
        },
        fill=f"""{MARIADB} -e "create database second; create user app identified by 'x'; grant all on second.* to app;
            create table second.users (id int primary key, data blob); insert into second.users values (1, x'00ff0a');
            create view second.names as select id from second.users; create procedure second.p() select 1;
            create table second.h (n int) with system versioning; insert into second.h values (1); delete from second.h;
            create table shop.a select 0 as n; create table shop.b select 0 as n" """,
        write=f"{MARIADB} shop -e 'begin; update a set n = n + 1; update b set n = n + 1; commit'",
        counters=f"{MARIADB} shop -e 'select n from a; select n from b'",
        describe=f"""{MARIADB} second -e 'show databases; show tables; select hex(data) from users; call p();
            select n from h for system_time all; show grants for app; select user from mysql.user order by 1'""",
        migrate=f"""{MARIADB} second -e 'create table orders (id int, foreign key (id) references users (id));
            create database third; create user later'""",
        destroy="cd /data/mysql; rm -r mysql/* shop ib_logfile0; echo broken >ibdata1",
    ),
    "mysql": Database(
        recipe_images.mysql,
        {
            "command": ["sh", "-e", "/entrypoint"],
            "environment": {"MYSQL_ROOT_PASSWORD": "secret", "MYSQL_USER": "web", "MYSQL_PASSWORD": "first"},
        },
        fill=f"""until {MYSQL} -e 'do 1' 2>/dev/null; do sleep 0.2; done
            {MYSQL} -e "create database second; create role writer; grant all on second.* to writer;
            create user app identified by 'x' default role writer; create table second.gone (n int);
            grant select on second.gone to writer; drop table second.gone; drop table shop.seed;
            create table second.users (id int primary key, data blob); insert into second.users values (1, x'00ff0a');
            create view second.names as select id from second.users; create procedure second.p() select 1;
            create trigger second.t before insert on second.users for each row set new.id = 2;
            create table shop.a select 0 as n; create table shop.b select 0 as n" """,
        write=f"{MYSQL} shop -e 'begin; update a set n = n + 1; update b set n = n + 1; commit'",
        counters=f"{MYSQL} shop -e 'select n from a; select n from b'",
        describe=f"""{MYSQL} second -e 'show databases; show tables; show tables in shop; select hex(data) from users;
            select trigger_name from information_schema.triggers order by 1; select user from mysql.user order by 1'
            MYSQL_PWD=x mysql -uapp -BN second -e 'call p(); select * from names'""",
        migrate=f"{MYSQL} second -e 'create table orders (id int); create database third; create user later'",
        destroy="cd /data/mysql; rm -r mysql.ibd shop; echo broken >ibdata1",
    ),
    "mongodb": Database(
        recipe_images.mongodb,
        {
            "command": ["sh", "-e", "/entrypoint"],
            "environment": {"MONGO_INITDB_ROOT_USERNAME": "owner", "MONGO_INITDB_ROOT_PASSWORD": "it's: #secret"},
        },
        fill=f"""until grep -q ' 00000000:{27017:X} ' /proc/net/tcp && {MONGO} 1; do sleep 0.2; done
            {MONGO} "db.seed.drop(); db.counters.insertOne({{a: 0, b: 0}}); db.error.insertOne({{_id: 'x'}});
            db.error.createIndex({{name: 1}}); db.getSiblingDB('second').users.insertOne({{_id: 1}});
            db.createUser({{user: 'app', pwd: 'x', roles: ['read']}})" """,
        write=f"{MONGO} 'db.counters.updateOne({{}}, {{$inc: {{a: 1, b: 1}}}})'",
        counters=f"{MONGO} 'var row = db.counters.findOne(); print(row.a, row.b)'",
        describe=f"""{MONGO} "print(db.getMongo().getDBNames().sort(), db.getSiblingDB('second').users.count())"
            mongo --quiet -u app -p x shop --eval 'printjson([db.getCollectionNames(), db.error.getIndexKeys()])'""",
        migrate=f"""{MONGO} "db.orders.insertOne({{}}); db.getSiblingDB('third').t.insertOne({{}})" """,
        destroy="cd /data/db; rm collection-*; echo broken >WiredTiger.wt",
    ),
    "valkey": Database(
        recipe_images.valkey,
        {"command": ["valkey-server", "--dir", "/data", "--appendonly", "yes", "--requirepass", "secret"]},
        fill=f"{VALKEY} -n 3 hset user name anna; echo saved >/data/before.rdb",
        write=f"printf 'multi\\nincr a\\nincr b\\nexec\\n' | {VALKEY}",
        counters=f"{VALKEY} mget a b",
        describe=f"{VALKEY} -n 3 keys '*'; {VALKEY} -n 3 hgetall user; {VALKEY} role | head -n 1; cat /data/before.rdb",
        migrate=f"{VALKEY} -n 3 rename user account",
        destroy="for file in /data/appendonlydir/*; do echo broken >$file; done",
    ),
    "sqlite": Database(
        recipe_images.sqlite,
        {"command": ["sh", "-ec", "sqlite3 /data/app.db 'pragma journal_mode=wal; vacuum'; exec sleep 1d"]},
        fill=f"""{SQLITE} /data/app.db 'create table a as select 0 as n; create table b as select 0 as n;
                create table filler as select randomblob(20000000)'
            mkdir "/data/it's"; {SQLITE} "/data/it's/second.sqlite3" 'create table users as select 1 as id'
            echo other >/data/bolt.db; chmod 600 /data/bolt.db
            mkdir /data/index.db; echo segment >/data/index.db/1; ln -s app.db /data/current.db""",
        write=f"{SQLITE} /data/app.db 'begin immediate; update a set n = n + 1; update b set n = n + 1; commit'",
        counters=f"{SQLITE} /data/app.db 'select n from a; select n from b'",
        describe=f"""{SQLITE} /data/app.db .tables 'pragma integrity_check'; {SQLITE} "/data/it's/second.sqlite3" .dump
            cat /data/bolt.db; stat -c %a /data/bolt.db; cat /data/index.db/1; readlink /data/current.db""",
        migrate=f"{SQLITE} /data/app.db 'create table orders (id)'",
        destroy="rm -f /data/app.db-*; echo this is no longer a database >/data/app.db",
    ),
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with cluster_with_target(tmp_path_factory.mktemp("recipes"), "nas") as made:
        yield made


def deploy(cluster: Cluster, name: str, backup: Any, **keys: Any) -> None:
    service = {"image": f"{name}:1", "entrypoint": [], "init": True, "volumes": ["data:/data"]}
    service |= {"x-fairway": {"backup": backup}, **DATABASES[name].service, **keys}
    volumes = {"data": {"x-fairway": {"backup": {"to": "nas"}}}}
    cluster.deploy(json.dumps({"name": name, "services": {"db": service}, "volumes": volumes}))


def restic(cluster: Cluster, *arguments: str, given: bytes = b"") -> bytes:
    variables = {**os.environ, "RESTIC_PASSWORD": PASSWORD, "RESTIC_REPOSITORY": str(cluster.folder / "nas")}
    command = ["restic", "--no-cache", *arguments]
    return subprocess.run(command, input=given, env=variables, check=True, stdout=subprocess.PIPE).stdout


def test_every_recipe_is_tested() -> None:
    assert DATABASES.keys() == RECIPES.keys()


@pytest.mark.parametrize("name", DATABASES)
def test_a_destroyed_database_comes_back_as_it_was(cluster: Cluster, name: str) -> None:
    database, volume = DATABASES[name], f"{name}/data"

    def sh(script: str) -> str:
        return run_in_task(cluster, f"{name}/db", "sh", "-ec", script)

    def count() -> int:
        first, second = sh(database.counters).split()
        assert first == second
        return int(first)

    database_images.load(cluster, f"{name}:1", database.image())
    deploy(cluster, name, name)
    if name == "postgres":
        cluster.wait(lambda: "accepting" in sh("pg_isready -h 127.0.0.1"), "it has initialised its volume")
    sh(f"{database.fill}\nmkdir /data/uploads; echo kept >/data/uploads/a; {database.write}")
    before = sh(database.describe)
    sh(f"(until [ -e /tmp/stop ]; do {database.write}; sleep 0.02; done; touch /tmp/stopped) >/dev/null 2>&1 &")
    assert "It has a dump of" in cluster.fairway("volume", "backup", volume).stdout
    sh(f"touch /tmp/stop; until [ -e /tmp/stopped ]; do sleep 0.1; done; {database.write}")
    written = count()
    shown = "no health check or `check` command shows" if name == "sqlite" else "its service worked on it"
    assert shown in cluster.fairway("backup", "verify", "--drill", "--volume", volume).stdout

    sh(f"{database.migrate}\nrm /data/uploads/a")
    assert sh(database.describe) != before
    sh(database.destroy)
    cluster.fairway("signal", f"{name}/db", "-s", "KILL")
    cluster.fairway("volume", "restore", volume, "--replace")
    cluster.wait(lambda: cluster.ready(f"{name}/db", 1, "host-1"), "it serves again")
    assert sh(database.describe) == before and sh("cat /data/uploads/a") == "kept\n"
    restored = count()
    assert 0 < restored < written

    (made,) = json.loads(restic(cluster, "snapshots", "--json", f"--tag=volume={volume}"))
    dump, tags = restic(cluster, "dump", made["id"], "/dump"), [f"--tag={each}" for each in made["tags"]]
    restic(cluster, "backup", "--stdin", "--stdin-filename=dump", *tags, given=dump[: len(dump) * 3 // 4])
    cause = "the dump cannot be unpacked" if name == "sqlite" else "the load command ended with exit code"
    assert cause in cluster.refused("volume", "restore", volume, "--replace")
    cluster.wait(lambda: count() == restored, "it has its data again")
    cluster.remove(name)


@pytest.mark.parametrize("subpath", ["", "app"])
def test_an_app_never_starts_without_its_sqlite_database(cluster: Cluster, subpath: str) -> None:
    """Like many, this one deletes the attachments that no row refers to when it starts."""
    name = f"notes{subpath}"
    script = f"""{SQLITE} /data/app.db 'create table if not exists files (name)'
        [ -n "$$({SQLITE} /data/app.db 'select * from files')" ] || rm -f /data/attachment; exec sleep 1d"""
    mount = {"type": "volume", "source": "data", "target": "/data"} | (
        {"volume": {"subpath": subpath}} if subpath else {}
    )
    service = {"image": "sqlite:1", "entrypoint": [], "init": True, "command": ["sh", "-ec", script]}
    service |= {"volumes": [mount], "x-fairway": {"backup": "sqlite"}}
    volumes = {"data": {"x-fairway": {"backup": {"to": "nas"}}}}
    database_images.load(cluster, "sqlite:1", recipe_images.sqlite())
    if subpath:
        maker = service | {"volumes": ["data:/data"], "command": ["sh", "-ec", "mkdir -p /data/app; exec sleep 1d"]}
        cluster.deploy(json.dumps({"name": name, "services": {"db": maker}, "volumes": volumes}))
    cluster.deploy(json.dumps({"name": name, "services": {"db": service}, "volumes": volumes}))

    def sh(script: str) -> str:
        return run_in_task(cluster, f"{name}/db", "sh", "-ec", script)

    sh(f"{SQLITE} /data/app.db 'insert into files values (1)'; echo kept >/data/attachment")
    owner = sh("stat -c %u:%g /data/app.db").strip()
    cluster.fairway("volume", "backup", f"{name}/data")
    cluster.fairway("volume", "restore", f"{name}/data", "--replace")
    cluster.wait(lambda: cluster.ready(f"{name}/db", 1, "host-1"), "it serves again")
    assert sh("cat /data/attachment; stat -c %u:%g /data/app.db").split() == ["kept", owner]
    cluster.remove(name)


def test_a_tablespace_that_a_restore_cannot_create_comes_back_in_the_default_one(cluster: Cluster) -> None:
    database_images.load(cluster, "postgres:1", recipe_images.postgres())
    deploy(cluster, "postgres", "postgres")
    run_in_task(cluster, "postgres/db", "sh", "-ec", f"{WAIT_POSTGRES}; {tablespace('$PGDATA/space')}")
    cluster.fairway("volume", "backup", "postgres/data")
    cluster.fairway("volume", "restore", "postgres/data", "--replace")
    cluster.wait(lambda: cluster.ready("postgres/db", 1, "host-1"), "it serves again")
    assert run_in_task(cluster, "postgres/db", "sh", "-c", f"{PSQL} -c 'table spaced'") == "5\n"
    cluster.remove("postgres")


def test_a_drill_fails_for_a_dump_that_is_cut_short(cluster: Cluster) -> None:
    database_images.load(cluster, "postgres:1", recipe_images.postgres())
    dump = ["sh", "-c", "pg_dump -U owner -Fc shop | head -c 600"]
    deploy(
        cluster,
        "postgres",
        {"dump": dump, "load": ["sh", "-c", f"{WAIT_POSTGRES}; pg_restore -U owner -d shop --clean"]},
    )
    run_in_task(cluster, "postgres/db", "sh", "-c", WAIT_POSTGRES)
    cluster.fairway("volume", "backup", "postgres/data")
    done = cluster.fairway("backup", "verify", "--drill", "--volume", "postgres/data", ok=False)
    assert done.returncode == 1 and "pg_restore: error: could not read from input file" in done.stdout


def test_mariadb_keeps_the_present_passwords_and_ignores_the_host_of_clients(cluster: Cluster) -> None:
    def sql(statement: str) -> str:
        client = 'MYSQL_PWD=$MARIADB_PASSWORD mariadb -h 127.0.0.1 -uweb -BN shop -e "$0"'
        return run_in_task(cluster, "mariadb/db", "sh", "-c", client, statement)

    database_images.load(cluster, "mariadb:1", recipe_images.mariadb())
    deploy(cluster, "mariadb", "mariadb")
    sql("create table orders select 1")
    run_in_task(cluster, "mariadb/db", "sh", "-c", f"{MARIADB} -e \"create user by_hand identified by 'x'\"")
    cluster.fairway("volume", "backup", "mariadb/data")
    changed = {"MARIADB_ROOT_PASSWORD": "new", "MARIADB_USER": "web", "MARIADB_PASSWORD": "second", "MYSQL_HOST": "db"}
    deploy(cluster, "mariadb", "mariadb", environment=changed)
    said = cluster.fairway("volume", "restore", "mariadb/data", "--replace", "--timeout", "45s").stderr
    assert sql("select * from orders") == "1\n" and "at the time of the backup: by_hand." in said
    cluster.remove("mariadb")


@pytest.mark.parametrize("name", ["mariadb", "mysql"])
def test_with_a_random_password_for_root_the_account_of_the_app_is_enough(cluster: Cluster, name: str) -> None:
    def sql(statement: str) -> str:
        client = f'MYSQL_PWD=first {name} -h 127.0.0.1 -uweb -BN shop -e "$0"'
        return run_in_task(
            cluster, f"{name}/db", "sh", "-c", f"until {client} 2>/dev/null; do sleep 0.2; done", statement
        )

    variables = {"RANDOM_ROOT_PASSWORD": "1", "USER": "web", "PASSWORD": "first"}
    database_images.load(cluster, f"{name}:1", DATABASES[name].image())
    deploy(cluster, name, name, environment={f"{name.upper()}_{key}": value for key, value in variables.items()})
    sql("create table orders select 1 as n")
    cluster.fairway("volume", "backup", f"{name}/data")
    sql("update orders set n = 2")
    said = cluster.fairway("volume", "restore", f"{name}/data", "--replace").stderr
    assert sql("select * from orders") == "1\n" and "only the databases of web came back" in said
    run_in_task(cluster, f"{name}/db", "mkdir", "/data/mysql/unseen")
    assert "web cannot see all databases" in cluster.refused("volume", "backup", f"{name}/data")
    cluster.remove(name)


def test_mongodb_keeps_the_present_password_and_names_the_other_accounts(cluster: Cluster) -> None:
    def run(script: str) -> str:
        return run_in_task(cluster, "mongodb/db", "sh", "-ec", script)

    database_images.load(cluster, "mongodb:1", recipe_images.mongodb())
    deploy(cluster, "mongodb", "mongodb")
    run(DATABASES["mongodb"].fill)
    cluster.fairway("volume", "backup", "mongodb/data")
    changed = {"MONGO_INITDB_ROOT_USERNAME": "owner", "MONGO_INITDB_ROOT_PASSWORD": "new"}
    deploy(cluster, "mongodb", "mongodb", environment=changed)
    said = cluster.fairway("volume", "restore", "mongodb/data", "--replace").stderr
    assert run(DATABASES["mongodb"].counters) == "0 0\n" and "at the time of the backup: shop.app." in said
    cluster.remove("mongodb")


def test_a_restore_says_that_the_passwords_in_a_file_of_valkey_are_old(cluster: Cluster) -> None:
    def set_password(user: str, password: str) -> None:
        script = f"valkey-cli acl setuser {user} on resetpass '>{password}'; valkey-cli -a x acl save"
        run_in_task(cluster, "valkey/db", "sh", "-c", script)

    restore = ("volume", "restore", "valkey/data", "--replace")
    start = "touch /data/users.acl; exec valkey-server --dir /data --aclfile /data/users.acl"
    database_images.load(cluster, "valkey:1", recipe_images.valkey())
    deploy(cluster, "valkey", "valkey", command=["sh", "-c", start])
    set_password("app", "first")
    cluster.fairway("volume", "backup", "valkey/data")
    set_password("app", "second")
    assert "/data/users.acl has the passwords that it had at the time" in cluster.fairway(*restore).stderr
    deploy(cluster, "valkey", "valkey", command=["sh", "-c", start], environment={"REDISCLI_AUTH": "x"})
    set_password("default", "x")
    cluster.fairway("volume", "backup", "valkey/data")
    deploy(cluster, "valkey", "valkey", command=["sh", "-c", start], environment={"REDISCLI_AUTH": "y"})
    assert "the server refuses the present password" in cluster.refused(*restore)
    cluster.remove("valkey")


def test_redis_restores_the_keys_of_a_module_under_its_present_password(cluster: Cluster) -> None:
    restore = ("volume", "restore", "valkey/data", "--replace")
    database_images.load(cluster, "redis:1", recipe_images.redis())
    deploy(cluster, "valkey", "valkey", image="redis:1", command=["sh", "/entrypoint"])
    run_in_task(cluster, "valkey/db", "redis-cli", "ft.sugadd", "words", "hello", "1")
    cluster.fairway("volume", "backup", "valkey/data")
    deploy(cluster, "valkey", "valkey", image="redis:1", command=["sh", "/entrypoint", "--requirepass", "new"])
    cluster.fairway(*restore)
    assert run_in_task(cluster, "valkey/db", "redis-cli", "-a", "new", "ft.sugget", "words", "he") == "hello\n"
    deploy(cluster, "valkey", "valkey", image="redis:1", command=["redis-server", "--dir", "/tmp"])
    assert "no matching module" in cluster.refused(*restore)
    cluster.remove("valkey")
