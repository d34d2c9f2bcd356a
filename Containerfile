# The CLI as an image. Its context is the unpacked archive of `scripts/release cli package`:
#
#     docker build -f Containerfile -t procession FOLDER
#
# The base needs apt, and a glibc that is no older than the one that the archive's README names.
ARG BASE=debian:bookworm-slim
FROM $BASE
RUN dpkg -s ca-certificates tini >/dev/null 2>&1 || { \
        apt-get update -q && apt-get install -y -q --no-install-recommends ca-certificates tini && \
        rm -rf /var/lib/apt/lists/*; }
COPY procession /usr/local/bin/
COPY LICENSE-* *-NOTICES.* /usr/share/doc/procession/
# glibc sizes its arenas by the host's cores, whatever the container's memory limit is.
ENV MALLOC_ARENA_MAX=2
USER 65532:65532
# tini reaps the orphans of --exec and --oauth-command.
ENTRYPOINT ["tini", "--", "procession"]
CMD ["--help"]
