FROM debian:13-slim AS etcd
RUN apt-get update \
    && apt-get install -y --no-install-recommends etcd-client etcd-server \
    && rm -rf /var/lib/apt/lists/*
COPY scripts/start-etcd /usr/local/bin/
RUN chmod 755 /usr/local/bin/start-etcd
USER etcd
CMD ["start-etcd"]

FROM debian:13-slim AS postgres
# Add the packages of extensions here, such as postgresql-17-pgvector.
RUN mkdir /etc/postgresql-common \
    && echo "create_main_cluster = false" > /etc/postgresql-common/createcluster.conf \
    && apt-get update \
    && apt-get install -y --no-install-recommends -o Dpkg::Options::=--force-confold \
        ca-certificates locales patroni pgbackrest postgresql-17 python3-etcd \
    && rm -rf /var/lib/apt/lists/* \
    && localedef -i en_US -f UTF-8 en_US.UTF-8 \
    && : > /etc/pgbackrest.conf
COPY patroni.yml /etc/
COPY scripts/archive.py scripts/member.py scripts/ready /usr/local/bin/
RUN chmod 755 /usr/local/bin/* && chmod 644 /etc/patroni.yml && ln -s member.py /usr/local/bin/member
ENV PATH=/usr/lib/postgresql/17/bin:/usr/local/bin:/usr/bin:/bin \
    LANG=C.UTF-8 \
    PATRONICTL_CONFIG_FILE=/etc/patroni.yml \
    PGBACKREST_PG1_PATH=/var/lib/postgresql/data \
    PGBACKREST_LOG_LEVEL_FILE=off
USER postgres
CMD ["member", "start"]
