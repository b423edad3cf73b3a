"""Images for the backup recipes: real servers, started the way that their official images start them."""

from __future__ import annotations

from lab import debian_packages
from lab.conda_programs import fetch_program
from lab.images import ARCHITECTURE, base_root
from lab.oci_archive import ImageSettings, RootFilesystem, archive
from tests.system.cluster import Cluster
from tests.volumes.database_images import add_files, postgres_root

# Both initialise an empty volume with a temporary server that does not listen on TCP.
POSTGRES = """
if [ ! -s $PGDATA/PG_VERSION ]; then
  initdb -U "$POSTGRES_USER" --auth=trust --no-sync
  pg_ctl -o "-c listen_addresses='' -k /tmp" -w start
  psql -U "$POSTGRES_USER" -c 'create database shop'
  psql -U "$POSTGRES_USER" -d shop -c 'create role reader; create table seed (n int); grant select on seed to reader'
  sleep 1
  pg_ctl -m fast -w stop
fi
exec postgres -h '*' -k /tmp
"""
# This one asks for passwords over TCP. INIT_SQL stands for the scripts in /docker-entrypoint-initdb.d.
PUBLISHED_POSTGRES = """
unset PGHOST PGHOSTADDR
if [ ! -s $PGDATA/PG_VERSION ]; then
  [ ! -e /var/lib/postgresql/PG_VERSION ] || { echo "Error: these are the data of another version"; exit 1; }
  echo "$POSTGRES_PASSWORD" >/tmp/password
  initdb -U postgres --pwfile=/tmp/password --auth-local=trust --auth-host=scram-sha-256 --no-sync
  echo "shared_preload_libraries = '$PRELOAD'" >>$PGDATA/postgresql.conf
  pg_ctl -o "-c listen_addresses=''" -w start
  printf '%s\\n' "$INIT_SQL" | psql -U postgres -v ON_ERROR_STOP=1
  pg_ctl -m fast -w stop
fi
exec postgres -h '*'
"""
# As in the published images, root prepares the folder, and the server runs as another user.
AS_POSTGRES = """
mkdir -p $PGDATA; chown service $PGDATA; chmod 700 $PGDATA
exec start-stop-daemon -S -c service -n none -a /bin/sh -- -e /entrypoint
"""
MARIADB = """
set -- --datadir=/data/mysql --socket=/tmp/mysql.sock --innodb-log-file-size=4m --innodb-buffer-pool-size=16m
if [ ! -d /data/mysql/mysql ]; then
  [ -z "$MARIADB_RANDOM_ROOT_PASSWORD" ] || MARIADB_ROOT_PASSWORD=$(head -c 9 /dev/urandom | md5sum | cut -c1-20)
  mariadb-install-db --basedir=/usr --auth-root-authentication-method=normal --skip-test-db --force "$@"
  mariadbd "$@" --skip-networking &
  until mariadb -hlocalhost -uroot -e 'select 1' 2>/dev/null; do sleep 0.2; done
  check=$(head -c 9 /dev/urandom | md5sum | cut -c1-20)
  printf '[client]\\nuser=healthcheck\\npassword=%s\\n' $check >/data/mysql/.my-healthcheck.cnf
  mariadb -hlocalhost -uroot -e "create database shop; create user healthcheck@localhost identified by '$check';
    create user $MARIADB_USER identified by '$MARIADB_PASSWORD'; grant all on shop.* to $MARIADB_USER;
    delete from mysql.global_priv where user = '';
    alter user root@localhost identified by '$MARIADB_ROOT_PASSWORD'"
  sleep 1
  kill $!
  wait
fi
exec mariadbd "$@"
"""
# Its temporary server answers on the socket for a while. Root's password is random if a variable asks for that.
MYSQL = """
set -- --datadir=/data/mysql --socket=/tmp/mysql.sock --innodb-redo-log-capacity=8m --innodb-buffer-pool-size=16m \\
  --performance-schema=off --mysqlx=off
if [ ! -d /data/mysql/mysql ]; then
  [ -z "$MYSQL_ROOT_PASSWORD_FILE" ] || MYSQL_ROOT_PASSWORD=$(cat "$MYSQL_ROOT_PASSWORD_FILE")
  [ -z "$MYSQL_RANDOM_ROOT_PASSWORD" ] || MYSQL_ROOT_PASSWORD=$(head -c 9 /dev/urandom | md5sum | cut -c1-20)
  mysqld "$@" --initialize-insecure
  mysqld "$@" --skip-networking &
  until mysql -uroot -e 'select 1' 2>/dev/null; do sleep 0.2; done
  mysql -uroot -e "create database shop; create table shop.seed (n int);
    create user $MYSQL_USER identified by '$MYSQL_PASSWORD'; grant all on shop.* to $MYSQL_USER;
    alter user root@localhost identified by '$MYSQL_ROOT_PASSWORD'"
  sleep 2
  kill $!
  wait
fi
exec mysqld "$@"
"""
# Its temporary server runs in the background on loopback, and lets everybody in.
MONGODB = """
set -- mongod --dbpath /data/db --wiredTigerCacheSizeGB 0.25 --quiet
if [ ! -e /data/db/WiredTiger ]; then
  mkdir -p /data/db
  "$@" --bind_ip 127.0.0.1 --fork --logpath /tmp/first.log --pidfilepath /tmp/first.pid
  mongo admin --eval "db.getSiblingDB('shop').seed.insertOne({_id: 1}); db.createUser({roles: ['root'],
    user: _getEnv('MONGO_INITDB_ROOT_USERNAME'), pwd: _getEnv('MONGO_INITDB_ROOT_PASSWORD')})"
  sleep 2
  "$@" --shutdown
fi
exec "$@" --auth --bind_ip_all
"""


def postgres() -> RootFilesystem:
    root = postgres_root()
    root.add_text("entrypoint", POSTGRES)
    return root


def mariadb() -> RootFilesystem:
    packages = ["mariadb-server", "mariadb-server-core", "mariadb-client", "mariadb-client-core"]
    tree, root = debian_packages.unpack_packages("mariadb", packages), base_root()
    programs = ("mariadb", "mariadb-dump", "mariadb-install-db", "my_print_defaults")
    add_files(
        root, tree, *(f"usr/bin/{each}" for each in programs), "usr/share/mysql/*.sql", "usr/share/mysql/english/*"
    )
    debian_packages.add_program(root, tree / "usr/sbin/mariadbd", "usr/sbin/mariadbd", tree)
    root.links["usr/bin/mariadbd"] = "../sbin/mariadbd"
    root.add_text("etc/my.cnf", "[client]\nsocket=/tmp/mysql.sock\n")
    root.add_text("entrypoint", MARIADB)
    return root


def _add_conda(root: RootFilesystem, package: str, *programs: str) -> None:
    folder = fetch_program(programs[0], package).parents[1]
    for name in programs:
        debian_packages.add_program(root, folder / "bin" / name, f"usr/bin/{name}", folder)


def mysql() -> RootFilesystem:
    root = base_root()
    _add_conda(root, "mysql-server=8.4", "mysqld")
    _add_conda(root, "mysql-client=8.4", "mysql", "mysqldump")
    root.add_text("etc/my.cnf", "[client]\nsocket=/tmp/mysql.sock\n[mysqld]\nsecure-file-priv=NULL\n")
    root.add_text("entrypoint", MYSQL)
    return root


def mongodb() -> RootFilesystem:
    """Returns the last version for which conda-forge has a shell."""
    root = base_root()
    _add_conda(root, "mongodb=5.3", "mongod", "mongo")
    _add_conda(root, "mongo-tools", "mongodump", "mongorestore")
    root.add_text("entrypoint", MONGODB)
    return root


def valkey() -> RootFilesystem:
    root = base_root()
    _add_conda(root, "valkey-server", "valkey-server", "valkey-cli")
    return root


def sqlite() -> RootFilesystem:
    root = base_root()
    add_files(root, debian_packages.unpack_packages("sqlite", ["sqlite3"]), "usr/bin/sqlite3")
    return root


def embedded_sqlite() -> RootFilesystem:
    """Returns an image whose `app` has SQLite built in, and that has no `sqlite3`."""
    root, tree = base_root(), debian_packages.unpack_packages("sqlite", ["sqlite3"])
    debian_packages.add_program(root, tree / "usr/bin/sqlite3", "usr/bin/app", tree)
    return root


def redis() -> RootFilesystem:
    """Returns Redis with a module, which only its entrypoint names."""
    root, tree = (
        base_root(),
        debian_packages.unpack_packages("redis", ["redis-server", "redis-tools", "redis-redisearch"]),
    )
    add_files(root, tree, "usr/bin/redis-server", "usr/bin/redis-cli", "usr/lib/redis/modules/*")
    root.add_text("entrypoint", 'exec redis-server --dir /data "$@" --loadmodule /usr/lib/redis/modules/*.so NOGC')
    return root


def load_postgres(cluster: Cluster, version: int) -> None:
    """Loads `postgres:17` or `postgres:18`, with the folders of the published image."""
    root, data = (_postgres_17(), "data") if version == 17 else (_postgres_18(), "18/docker")
    root.add_text("entrypoint", PUBLISHED_POSTGRES)
    root.folders |= dict.fromkeys(("var/run/postgresql", "var/lib/postgresql"), 0o1777)
    environment = ("PATH=/usr/lib/postgresql/17/bin:/usr/bin", f"PGDATA=/var/lib/postgresql/{data}")
    settings = ImageSettings(
        f"postgres:{version}", ("sh", "-ec", AS_POSTGRES), environment, "0:0", architecture=ARCHITECTURE
    )
    (file := cluster.folder / "image.tar").write_bytes(archive(settings, root))
    cluster.fairway("image", "load", str(file))
    file.unlink()


def _postgres_17() -> RootFilesystem:
    extensions = (f"postgresql-17-{each}" for each in ("postgis-3", "postgis-3-scripts", "pgvector", "timescaledb"))
    packages = ["postgresql-17", "postgresql-client-17", "tzdata", "zlib1g", *extensions]
    root, tree = base_root(), debian_packages.unpack_packages("postgresql", packages, suite="trixie")
    libraries = (f"lib/{each}.so" for each in ("dict_snowball", "plpgsql", "postgis-3", "vector", "timescaledb*"))
    add_files(
        root, tree, *(f"usr/lib/postgresql/17/{each}" for each in ("bin/*", *libraries)), "usr/share/zoneinfo/UTC"
    )
    shared = (each for each in tree.glob("usr/share/postgresql/17/**/*") if each.name.count("--") < 2)  # no upgrades
    add_files(root, tree, *(str(each.relative_to(tree)) for each in shared))
    root.links["usr/share/postgresql/17/extension/postgis.control"] = "postgis-3.control"
    return root


def _postgres_18() -> RootFilesystem:
    """Returns conda-forge's build, which looks for its files where it was installed."""
    root, folder = base_root(), fetch_program("postgres", "postgresql=18").parents[1]
    programs = ("postgres", "initdb", "psql", "vacuumdb", "pg_ctl", "pg_dump", "pg_dumpall", "pg_isready")
    for path in (*(f"bin/{each}" for each in programs), "lib/plpgsql.so", "lib/dict_snowball.so"):
        debian_packages.add_program(root, folder / path, str(folder / path), folder)
    root.links |= {f"usr/bin/{each}": f"{folder}/bin/{each}" for each in programs}
    for pattern in ("*.*", "extension/plpgsql*", "timezonesets/*", "tsearch_data/*", "zoneinfo/UTC"):
        for file in folder.glob(f"share/{pattern}"):
            root.add_file(str(file), file)
    return root
