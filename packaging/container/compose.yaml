# A cluster of three members on one machine, to try things out:
#
#   docker compose --file packaging/container/compose.yaml up --detach
#   docker compose --file packaging/container/compose.yaml exec n1 quorate put greeting hello
x-member: &member
  image: quorate
  restart: unless-stopped
  environment:
    ETCD_INITIAL_CLUSTER: n1=http://n1:2380,n2=http://n2:2380,n3=http://n3:2380
    ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
    ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
    ETCD_DATA_DIR: /var/lib/quorate
    # A member whose data is lost or corrupt replaces itself.
    ETCD_AUTO_REJOIN: "true"
    # With --backup-to, a member that has lost its volume does not bootstrap an empty cluster.
    ETCD_REFUSE_EMPTY_START: "true"

services:
  n1:
    <<: *member
    command: [quorate, serve, --name=n1, "--advertise-client-urls=http://n1:2379"]
    ports: ["127.0.0.1:2379:2379"]
    volumes: ["n1:/var/lib/quorate"]
  n2:
    <<: *member
    command: [quorate, serve, --name=n2, "--advertise-client-urls=http://n2:2379"]
    volumes: ["n2:/var/lib/quorate"]
  n3:
    <<: *member
    command: [quorate, serve, --name=n3, "--advertise-client-urls=http://n3:2379"]
    volumes: ["n3:/var/lib/quorate"]

volumes:
  n1:
  n2:
  n3:
