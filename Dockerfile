# An image that runs a node: docs/operating/kubernetes.md. BASE must be Debian 13 or derived from it.
ARG BASE=debian:trixie-slim

FROM ${BASE} AS system
# curl is for the readiness probe, kubectl for pools on Kubernetes, and git for dependencies of jobs.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates curl git kubectl python3 python3-venv tini \
    && rm -rf /var/lib/apt/lists/*

FROM system AS build
# Extras of the package, such as s3,gs,az for cloud storage.
ARG EXTRAS=
COPY . /src
RUN python3 -m venv /opt/p2p && /opt/p2p/bin/pip install --no-cache-dir --constraint /src/constraints.txt "/src${EXTRAS:+[$EXTRAS]}"

FROM system
COPY --from=build /opt/p2p /opt/p2p
RUN useradd --uid 1000 --create-home p2p && install -d -o p2p -g p2p /var/lib/p2p
ENV PATH=/opt/p2p/bin:$PATH
USER 1000:1000
WORKDIR /var/lib/p2p
EXPOSE 8770
# tini reaps the orphans of jobs. The arguments of the container are the flags of the node.
ENTRYPOINT ["tini", "--", "python3", "-P", "-m", "scripts.p2p_orchestrator"]
CMD ["--no-populate"]
