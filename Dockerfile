# Builds kvorum and puts it into a small image. docs/operate/containers.md says how to run it.

FROM rust:1.95-bookworm AS build
SHELL ["/bin/bash", "-o", "pipefail", "-c"]
# RocksDB's bindings are made with libclang; which version of it does not matter.
# hadolint ignore=DL3008
RUN apt-get update \
    && apt-get install -y --no-install-recommends clang libclang-dev python3 \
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
    && install -D --strip target/release/kvorum /program/bin/kvorum
COPY LICENSE /program/share/doc/kvorum/copyright
COPY scripts/third_party.py ./
RUN python3 third_party.py > /program/share/doc/kvorum/THIRD-PARTY

# `--build-context program=DIRECTORY` takes the program from an unpacked tarball of `make dist` instead, and compiles nothing.
FROM scratch AS program
COPY --from=build /program /

FROM debian:bookworm-slim
LABEL org.opencontainers.image.title="kvorum" \
      org.opencontainers.image.description="A Redis-protocol store that loses no acknowledged write" \
      org.opencontainers.image.version="0.9.0" \
      org.opencontainers.image.licenses="Apache-2.0"
# Backups to S3 verify the server with the system's CAs. The chart asks Kubernetes with curl. The other names of the user, and the
# mode of /data, are for `--user`.
# hadolint ignore=DL3008
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates curl redis-tools \
    && rm -rf /var/lib/apt/lists/* \
    && userdel redis \
    && for name in kvorum redis valkey; do \
        groupadd --system --non-unique --gid 999 "$name" \
        && useradd --system --non-unique --uid 999 --gid "$name" --home-dir /data --no-create-home "$name" || exit; \
    done \
    && install -d -o kvorum -g kvorum -m 1777 /data
COPY --from=program /bin/kvorum /usr/local/libexec/
COPY --from=program /share/doc/kvorum/copyright /share/doc/kvorum/THIRD-PARTY /usr/share/doc/kvorum/
COPY configs /etc/kvorum
# In a container the volume and the published port are right, whichever of these files is named.
RUN find /etc/kvorum -name '*.toml' ! -name container.toml \
    -exec sed -i -E 's/^(bind|dir) = /# container.toml has it: &/' {} + \
    && install /etc/kvorum/image/* /usr/local/bin \
    && rm -r /etc/kvorum/image \
    && ln -s redis-server /usr/local/bin/valkey-server \
    && ln -s redis-server /usr/local/bin/redis-stack-server \
    && ln -s redis-cli /usr/local/bin/valkey-cli \
    && ln -s /usr/bin/redis-benchmark /usr/local/bin/valkey-benchmark
ENV KVORUM_CONTROL_SOCKET=kvorum
# The container starts as root, to take over a directory that Docker has created. configs/image/kvorum then drops root.
WORKDIR /data
VOLUME /data
EXPOSE 6379
HEALTHCHECK --interval=5s --timeout=3s --start-period=10m --retries=3 CMD ["kvorum", "health"]
# SIGTERM ends the server cleanly.
STOPSIGNAL SIGTERM
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["redis-server"]
