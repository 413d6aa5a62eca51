# An image of Kvasir that runs without root. docs/INSTALLING.md says how to build and run it.
ARG BASE=debian:12-slim
ARG MICROMAMBA=docker.io/mambaorg/micromamba:latest

FROM ${BASE} AS build
COPY . /kvasir
WORKDIR /kvasir
RUN ./dev build package kvasir && apt-get install -y --no-install-recommends ca-certificates
RUN for part in program libraries licenses; do \
      cmake --install build/package --strip --prefix /image/usr/local --component "$part" || exit; \
    done \
 && install -D -m 644 /etc/ssl/certs/ca-certificates.crt /image/etc/ssl/certs/ca-certificates.crt

# Debian 12's MuPDF and pandoc would skip some of a library's files.
FROM ${MICROMAMBA} AS converters
USER root
COPY tools/image_converters.sh tools/conda_licenses.py /tools/
RUN /tools/image_converters.sh /image

FROM ${BASE}
COPY --from=build /image /
COPY --from=converters /image /
ENV PATH=/opt/converters/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
RUN install -d -o 10001 -g 10001 /cache /data
# The user and the folders are those of packaging/kubernetes. Models, KV and stored responses go to /cache.
USER 10001:10001
# A published port reaches only a server that listens on all addresses. That needs an API key, or --open.
ENV XDG_CACHE_HOME=/cache XDG_STATE_HOME=/cache/state KVASIR_HOST=::
EXPOSE 8080
ENTRYPOINT ["kvasir"]
CMD ["--help"]
