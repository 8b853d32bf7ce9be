# Builds a minimal image with the static binaries and an unprivileged user. The image has no shell
# and no package manager. Compose uses this file. `make release` builds the same image without
# Docker, and adds the license files (see tools/release/image). Run this from the repository root:
#   docker build -t duramen -f deploy/Dockerfile .
FROM golang:1.26 AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
RUN CGO_ENABLED=0 go build -trimpath -ldflags '-s -w' -o /out/ ./cmd/duramen ./cmd/duramenctl \
    && mkdir -p /out/data /out/root && mkdir -m 1777 /out/root/tmp

FROM scratch
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /out/duramen /out/duramenctl /bin/
# A new volume mounted at /data inherits the owner and permissions of this directory.
COPY --from=build --chown=65532:65532 /out/data /data
# duramenctl writes temporary files. COPY keeps the mode of /tmp only if it copies the parent.
COPY --from=build /out/root/ /
USER 65532:65532
WORKDIR /
VOLUME /data
# The first start generates tokens. Print one with: docker exec CONTAINER duramenctl token show write
# HTTP (9009), gRPC between instances (9095) and memberlist gossip (7946).
EXPOSE 9009 9095 7946 7946/udp
ENTRYPOINT ["/bin/duramen"]
CMD ["-data-dir=/data", "-server.http-listen-address=0.0.0.0:9009"]
