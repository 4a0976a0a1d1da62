# An image with the one static file and CA roots. After packaging/build and packaging/container/rootfs:
#
#   docker build --tag quorate --file packaging/container/Dockerfile target/dist
FROM scratch
ARG TARGETARCH
ADD rootfs-${TARGETARCH}.tar /
# Not root. What is mounted for data must belong to this user.
USER 65532:65532
WORKDIR /var/lib/quorate
ENV PATH=/usr/local/bin
# With --backup-to, a member that has lost its volume does not bootstrap an empty cluster.
ENV ETCD_REFUSE_EMPTY_START=true
EXPOSE 2379 2380
# The check needs no user and no quorum. With TLS, set ETCDCTL_ENDPOINTS, ETCDCTL_CACERT, ETCDCTL_CERT and ETCDCTL_KEY.
HEALTHCHECK --interval=10s --timeout=10s --start-period=60s CMD ["quorate", "endpoint", "live"]
CMD ["quorate", "serve"]
