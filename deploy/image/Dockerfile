# At the top of the repository:
#
#     docker build -f deploy/image/Dockerfile -t rondache:0.4.0 .
#
# `--build-context binary=DIR` takes the binaries rondache and rondache-invalidator from DIR instead of compiling them.

ARG BASE=debian:bookworm-slim
ARG RUST=rust:1.95-bookworm

FROM ${RUST} AS build
WORKDIR /src
COPY . .
# ARM machines have pages of up to 64 KB. The allocator does not start on larger pages than it was built for.
RUN if [ "$(uname -m)" = aarch64 ]; then export JEMALLOC_SYS_WITH_LG_PAGE=16; fi \
    && cargo build --locked --profile dist \
    && cargo build --locked --profile dist --package rondache-invalidator \
    && strip --strip-debug target/dist/rondache target/dist/rondache-invalidator

FROM scratch AS binary
COPY --from=build /src/target/dist/rondache /src/target/dist/rondache-invalidator /

FROM ${BASE}
RUN apt-get update \
    && apt-get install --yes --no-install-recommends curl redis-tools \
    && rm -rf /var/lib/apt/lists/* \
    # The ids are those of Redis's image, so that its volumes are writable.
    && groupadd --gid 999 rondache \
    && useradd --system --uid 999 --gid 999 --home-dir /data --no-create-home rondache \
    # The group is root because OpenShift runs containers as any user of that group.
    && install -d -o 999 -g 0 -m 770 /data \
    && ln -s rondache /usr/local/bin/redis-server \
    && ln -s rondache /usr/local/bin/valkey-server \
    && ln -s /usr/bin/redis-cli /usr/local/bin/valkey-cli
COPY --from=binary /rondache /rondache-invalidator /usr/local/bin/
COPY deploy/image/healthcheck deploy/image/entrypoint /usr/local/bin/

LABEL org.opencontainers.image.title="Rondache" \
      org.opencontainers.image.description="A distributed cache that protects a database" \
      org.opencontainers.image.licenses="Apache-2.0"
USER 999:999
WORKDIR /data
VOLUME /data
ENV RONDACHE_BIND=0.0.0.0 RONDACHE_DIR=/data
# Clients, cluster clients, HTTP, reads from replicas, other nodes.
EXPOSE 6379 7379 8379 9379 16379 16379/udp
HEALTHCHECK --interval=5s --timeout=3s --start-period=60s CMD ["healthcheck"]
ENTRYPOINT ["entrypoint"]
CMD ["rondache"]
