# Builds kvorum and puts it into a small image. docs/operate/containers.md says how to run it.

FROM rust:1.95-bookworm AS build
SHELL ["/bin/bash", "-o", "pipefail", "-c"]
# RocksDB's bindings are made with libclang; which version of it does not matter.
# hadolint ignore=DL3008
RUN apt-get update \
    && apt-get install -y --no-install-recommends clang libclang-dev \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /build
# Dependencies are compiled before the sources are there, so that a change of ours keeps that layer:
# RocksDB alone takes a quarter of an hour.
COPY .cargo ./.cargo
COPY Cargo.toml Cargo.lock ./
RUN mkdir src benches \
    && echo 'fn main() {}' > src/main.rs \
    && touch src/lib.rs \
    && sed -n 's/^name = "\(.*\)"/\1/p' Cargo.toml | while read -r name; do echo 'fn main() {}' > "benches/$name.rs"; done \
    && cargo build --config profile.release.package.kvorum.codegen-units=1 --release --locked --bin kvorum \
    && rm -rf src benches
COPY benches ./benches
COPY build.rs ./
COPY src ./src
# Newer than what was built from the empty files, whatever time the sources carry.
RUN find src -name '*.rs' -exec touch {} + \
    && cargo build --config profile.release.package.kvorum.codegen-units=1 --release --locked --bin kvorum \
    && strip target/release/kvorum

FROM debian:bookworm-slim
LABEL org.opencontainers.image.title="kvorum" \
      org.opencontainers.image.description="A Redis-protocol store that loses no acknowledged write" \
      org.opencontainers.image.licenses="Apache-2.0"
# Backups to S3 verify the server with the system's CAs.
# hadolint ignore=DL3008
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates \
    && rm -rf /var/lib/apt/lists/* \
    && groupadd --system --gid 999 kvorum \
    && useradd --system --uid 999 --gid kvorum --home-dir /data --no-create-home kvorum \
    && install -d -o kvorum -g kvorum -m 750 /data
COPY --from=build /build/target/release/kvorum /usr/local/bin/kvorum
COPY configs /etc/kvorum
# In a container the volume and the published port are right, whichever of these files is named.
RUN find /etc/kvorum -name '*.toml' ! -name container.toml \
    -exec sed -i -E 's/^(bind|dir) = /# container.toml has it: &/' {} +
USER 999:999
WORKDIR /data
VOLUME /data
EXPOSE 6379
# A server that answers PING is well, also one that asks for a password first or has no place for more clients. One that is still
# loading (LOADING) is not yet, and one that cannot write its log any more ends by itself. The shell does this, so no client need be in
# the image. Where setting port is another, KVORUM_PORT has to say so.
HEALTHCHECK --interval=10s --timeout=3s --start-period=60s --retries=3 \
    CMD ["bash", "-c", "exec 3<>/dev/tcp/127.0.0.1/${KVORUM_PORT:-6379} && printf 'PING\\r\\n' >&3 && read -r -t 2 -u 3 reply && [[ $reply == +PONG* || $reply == -NOAUTH* || $reply == '-ERR max number of clients'* ]]"]
# SIGTERM ends the server cleanly.
STOPSIGNAL SIGTERM
ENTRYPOINT ["kvorum", "server", "--defaults", "/etc/kvorum/container.toml"]
CMD []
