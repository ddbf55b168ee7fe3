# docker build -t REGISTRY/mesh-tracer:TAG .
# The image has the same content as that of `cargo xtask image`, which does not need docker.
FROM rust:1.100-bookworm AS build
WORKDIR /mesh-tracer
COPY . .
RUN cargo xtask image && mv target/image/mesh-tracer-*.root /image

FROM scratch
COPY --from=build /image/ /
ENV PATH=/usr/local/bin
ENTRYPOINT ["/mesh-tracer"]
