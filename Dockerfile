# `docker build .` compiles Flotilla; `--target prebuilt` takes the binary of `make package`. See docs/use/installing.md.
ARG BASE_IMAGE=debian:bookworm-slim
ARG RUST_IMAGE=rust:1-bookworm

FROM ${BASE_IMAGE} AS runtime
# Backups in S3 need CA certificates.
RUN [ -s /etc/ssl/certs/ca-certificates.crt ] \
    || { apt-get update && apt-get install -y --no-install-recommends ca-certificates && rm -rf /var/lib/apt/lists/*; }
RUN useradd --uid 10001 --user-group --create-home flotilla && install -d -o flotilla -g flotilla /var/lib/flotilla
USER 10001:10001
WORKDIR /var/lib/flotilla
EXPOSE 2379 20160 23790
ENTRYPOINT ["flotilla"]

# A builder without BuildKit runs all stages up to its target. So these two come before `build`, and must succeed without
# the binary: a pattern may match nothing if another source exists.
FROM ${BASE_IMAGE} AS package
COPY Dockerfile target/package/flotill[a] /package/
RUN rm /package/Dockerfile

FROM runtime AS prebuilt
COPY --from=package /package/ /usr/local/bin/

FROM ${RUST_IMAGE} AS build
RUN apt-get update && apt-get install -y --no-install-recommends libclang-dev
# RocksDB is compiled before the source is copied, so that a change of the source keeps this layer. Cargo needs a package
# to find it: this one has no other dependency, and takes the version from Cargo.lock.
WORKDIR /pinned
COPY Cargo.lock ./
COPY .cargo/config.toml .cargo/
COPY scripts/rocksdb scripts/rustc-wrapper scripts/
RUN cargo init --lib --vcs none --name pinned \
    && echo 'librocksdb-sys = { version = "*", default-features = false, features = ["lz4"] }' >>Cargo.toml \
    && cargo update --workspace && scripts/rocksdb /rocksdb
WORKDIR /flotilla
COPY . .
# This compiles nothing, unless the workspace pins another RocksDB than that package has found.
RUN scripts/rocksdb /rocksdb
# For `flotilla --version`; the context holds no repository.
ARG FLOTILLA_COMMIT
RUN ROCKSDB_LIB_DIR=/rocksdb ROCKSDB_STATIC=1 cargo build --release --locked --package flotilla \
    && install --strip target/release/flotilla /usr/local/bin/ && rm -r target

FROM runtime AS source
COPY --from=build /usr/local/bin/flotilla /usr/local/bin/
