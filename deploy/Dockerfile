# docker build -f deploy/Dockerfile -t quipu .
#
# With --build-arg COMMIT=$(git rev-parse HEAD), `quipu --version` names the commit; the context has no .git.
# With --build-arg BINARY=prebuilt it takes the file `quipu` of the context, and compiles nothing.
ARG BINARY=compiled
ARG BASE=debian:bookworm-slim

FROM rust:1.95-bookworm AS compiled
RUN apt-get update && apt-get install -y --no-install-recommends cmake
WORKDIR /src
COPY . .
ARG COMMIT
RUN [ -z "$COMMIT" ] || echo "$COMMIT" > .git-commit
RUN cargo build --profile dist --locked && strip -o /quipu target/dist/quipu

FROM scratch AS prebuilt
COPY quipu /quipu

FROM ${BINARY} AS binary

# Quipu with a shell: compose.yml makes its secrets in it. /image is what the last stage takes.
FROM ${BASE} AS shell
RUN [ -s /etc/ssl/certs/ca-certificates.crt ] || { apt-get update && apt-get install -y --no-install-recommends ca-certificates; }
COPY --from=binary /quipu /usr/bin/quipu
RUN mkdir /image /empty \
    && cp --parents --dereference $(ldd /usr/bin/quipu | grep -o '/[^ ]*') /etc/ssl/certs/ca-certificates.crt /image \
    && install -d -m 1777 /image/tmp \
    && echo 'quipu:x:65532:65532::/data:/nonexistent' > /image/etc/passwd

FROM scratch
COPY --from=shell /image /
COPY --from=shell --chown=65532:65532 /empty /data
COPY --from=binary /quipu /usr/bin/quipu
USER 65532:65532
WORKDIR /data
EXPOSE 7400/udp 7401 7402 7403
HEALTHCHECK --interval=5s --timeout=5s --start-period=60s CMD ["/usr/bin/quipu", "health"]
ENTRYPOINT ["/usr/bin/quipu"]
CMD ["--help"]
