# An image of Kvasir that runs without root. docs/INSTALLING.md says how to build and run it.
ARG BASE=debian:12-slim

FROM ${BASE} AS build
COPY . /kvasir
WORKDIR /kvasir
RUN ./dev build package kvasir && apt-get install -y --no-install-recommends ca-certificates
RUN for part in program libraries licenses; do \
      cmake --install build/package --strip --prefix /image/usr/local --component "$part" || exit; \
    done \
 && install -D -m 644 /etc/ssl/certs/ca-certificates.crt /image/etc/ssl/certs/ca-certificates.crt

FROM ${BASE}
COPY --from=build /image /
RUN install -d -o 10001 -g 10001 /cache /data
# The user and the folders are those of packaging/kubernetes. Models, KV and stored responses go to /cache.
USER 10001:10001
# A published port reaches only a server that listens on all addresses. That needs an API key, or --open.
ENV XDG_CACHE_HOME=/cache XDG_STATE_HOME=/cache/state KVASIR_HOST=::
EXPOSE 8080
ENTRYPOINT ["kvasir"]
CMD ["--help"]
