# One node. It needs no shell, no root and no writable file but those of its data folder.
#   docker build -t coterie:0.3.0 .

# The builder needs Rust, gcc, and either g++ or apt-get: Luau, which runs Redis scripts, is C++.
# The runtime needs glibc, libgcc and libstdc++, none older than the builder's. Distroless "cc" has them.
ARG BUILDER=rust:1.100.1-slim-trixie
ARG RUNTIME=gcr.io/distroless/cc-debian13:nonroot

# .ci/image measures what the image adds to this stage.
FROM ${RUNTIME} AS base

FROM ${BUILDER} AS builder
RUN command -v g++ || { apt-get update \
    && apt-get install --yes --no-install-recommends g++ \
    && rm -rf /var/lib/apt/lists/*; }
WORKDIR /source
# This layer builds the dependencies with empty sources, so it stays cached until a manifest changes.
COPY Cargo.toml Cargo.lock ./
COPY bench/Cargo.toml bench/
COPY chaos/Cargo.toml chaos/
COPY sim/Cargo.toml sim/
COPY src/base/Cargo.toml src/base/
COPY src/cli/Cargo.toml src/cli/
COPY src/client/Cargo.toml src/client/
COPY src/health/Cargo.toml src/health/
COPY src/node/Cargo.toml src/node/
COPY src/proto/Cargo.toml src/proto/
COPY src/protocol/Cargo.toml src/protocol/
COPY src/redis/Cargo.toml src/redis/
COPY src/store/Cargo.toml src/store/
RUN mkdir bench/src chaos/src sim/src \
    && touch src/lib.rs bench/src/lib.rs chaos/src/lib.rs sim/src/lib.rs \
    && for crate in src/*/; do touch "${crate}lib.rs"; done \
    && echo 'fn main() {}' | tee build.rs >src/main.rs \
    && cargo build --release --locked --package coterie
COPY . .
# The commit for `coterie --version`. The build context has no git history.
ARG COTERIE_COMMIT
# With `true`, the binary is built with profile-guided optimisation, which needs rustup.
ARG PGO=false
# Cargo compares modification times, and the copied files are older than the empty ones.
# The symbol table is a fifth of the binary. Without it, a panic still names its file and line.
# Packed relocations save another megabyte. They need glibc 2.36.
RUN touch build.rs src/*.rs src/*/lib.rs \
    && pack=-Clink-arg=-Wl,-z,pack-relative-relocs \
    && if [ "$PGO" = true ]; then \
        rustup component add llvm-tools && RUSTFLAGS=$pack .ci/pgo && mv target/pgo/coterie target/release/coterie; \
    else \
        cargo rustc --release --locked --package coterie --bin coterie -- "$pack"; \
    fi \
    && strip target/release/coterie \
    && install -D -m 755 target/release/coterie /image/usr/local/bin/coterie \
    && .ci/notices /image/usr/share/doc/coterie \
    && gzip /image/usr/share/doc/coterie/NOTICES* \
    && mkdir /data

FROM base
COPY --from=builder /image /
# A new volume takes its owner from this folder.
COPY --from=builder --chown=65532:65532 /data /data
USER 65532:65532
WORKDIR /data
# One folder for all that must stay; it belongs to one node.
VOLUME /data
ENV COTERIE__NODE__DATA=/data/node
# `serve --dev` listens here, because published ports do not reach loopback.
ENV COTERIE_DEV_HOST=0.0.0.0
# Clients by gRPC, other nodes by TCP and UDP, operators by HTTP, and Redis clients if listen.redis is set.
# `serve --dev` serves them on 7403.
EXPOSE 7400 7401/tcp 7401/udp 7402 7403 6379
# Whether this node answers its clients; whether others do is for `coterie status` to say.
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s --retries=3 \
    CMD ["coterie", "probe"]
ENTRYPOINT ["coterie"]
CMD ["serve"]
