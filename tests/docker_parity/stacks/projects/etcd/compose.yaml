# No member is healthy before it has reached another one.
x-member: &member
  image: etcd
  restart: always
  healthcheck: {test: "wget -qO- 127.0.0.1:2379/health", interval: 5s, timeout: 5s, retries: 5}
  environment:
    ETCD_DATA_DIR: /data
    ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
    ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
    ETCD_INITIAL_CLUSTER: etcd1=http://etcd1:2380,etcd2=http://etcd2:2380,etcd3=http://etcd3:2380
services:
  etcd1:
    <<: *member
    command: etcd --name etcd1 --advertise-client-urls http://etcd1:2379 --initial-advertise-peer-urls http://etcd1:2380
    volumes: ["data1:/data"]
    ports: ["2379:2379"]
  etcd2:
    <<: *member
    command: etcd --name etcd2 --advertise-client-urls http://etcd2:2379 --initial-advertise-peer-urls http://etcd2:2380
    volumes: ["data2:/data"]
  etcd3:
    <<: *member
    command: etcd --name etcd3 --advertise-client-urls http://etcd3:2379 --initial-advertise-peer-urls http://etcd3:2380
    volumes: ["data3:/data"]
volumes:
  data1:
  data2:
  data3:
