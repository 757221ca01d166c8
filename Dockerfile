# An image that runs a node or any other `raftlog` command: `docker build -t raftlog .`; see docs/deployment.md.
# BASE can be any image with Python 3.15 or newer, `venv`, and Debian's `useradd`.
ARG BASE=python:3.15-slim

FROM ${BASE} AS build
WORKDIR /src
RUN python3 -m venv /opt/raftlog
COPY pyproject.toml hatch_build.py README.md ARCHITECTURE.md CHANGELOG.md CONTRIBUTING.md LICENSE ./
COPY docs docs
COPY proto proto
COPY raftlog raftlog
COPY statemachines statemachines
COPY jepsen_like jepsen_like
RUN /opt/raftlog/bin/pip install --no-cache-dir .

FROM ${BASE}
COPY --from=build /opt/raftlog /opt/raftlog
# Base images omit Python's bytecode files, and our user cannot write them. Without this step every start, including every
# health check, would compile the standard library again and take twice as long.
RUN ["/opt/raftlog/bin/python", "-c", "import raftlog.cli.commands.serve, raftlog.cli.commands.status, raftlog.cli.commands.init, statemachines.kv.cli"]
# A fixed, non-root user id, because volumes store numeric owners. This user owns /data, and any new volume mounted there.
RUN groupadd --gid 10001 raftlog \
 && useradd --uid 10001 --gid raftlog --no-create-home --home-dir /data raftlog \
 && install -d -o raftlog -g raftlog -m 0700 /data
ENV PATH=/opt/raftlog/bin:$PATH PYTHONUNBUFFERED=1
WORKDIR /data
USER raftlog
EXPOSE 7001
# A stopping node writes a snapshot, for which Docker's ten seconds may be too short: use `docker run --stop-timeout 300`.
STOPSIGNAL SIGTERM
ENTRYPOINT ["raftlog"]
CMD ["--help"]
