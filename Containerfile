# An image with the balancer alone, which runs without root. docs/how-to/operations.md shows how to use it.
#   docker build -t balancer -f Containerfile .
#
# The last word is a clone, or a folder with the wheels of the balancer and of all packages that it needs. In a clone,
# the folder .git must be there, because the version comes from the commit.

# An image whose `python3` is 3.15 or newer, so not a plain Debian or Ubuntu. The wheel of a release needs the minor
# version for which it was built.
ARG BASE=docker.io/library/python:3.15-slim

FROM $BASE AS build
COPY . /src
WORKDIR /src
# With `--build-arg COMPILE=no`, the data path stays interpreted. The build is minutes shorter, which suits the demo.
ARG COMPILE=required
# The wheels of a release are already compiled and pinned.
RUN set -- *.whl && \
    if [ ! -e "$1" ]; then \
        set -- . && \
        export BALANCER_COMPILE="$COMPILE" && \
        export PIP_CONSTRAINT=/src/.ci/constraints.txt PIP_BUILD_CONSTRAINT=/src/.ci/constraints.txt && \
        apt-get update && apt-get install -y --no-install-recommends gcc git libc6-dev; \
    fi && \
    python3 -m venv /pip && \
    python3 -m venv --without-pip /opt/balancer && \
    /pip/bin/pip --python /opt/balancer/bin/python install --no-cache-dir "$@"

FROM $BASE
# For HTTP/2. The wheel has a copy for systems without the library, which gets no security updates.
RUN ldconfig -p | grep -q libnghttp2.so.14 || { \
        apt-get update && \
        apt-get install -y --no-install-recommends libnghttp2-14 && \
        rm -rf /var/lib/apt/lists/*; \
    }
# For HTTP/3. Debian 12 has them only in its backports. If BASE has no such packages, pass `--build-arg HTTP3=`.
ARG HTTP3="libngtcp2-16 libngtcp2-crypto-gnutls8 libnghttp3-9"
RUN [ -z "$HTTP3" ] || { \
        if grep -qx VERSION_CODENAME=bookworm /etc/os-release && ! grep -rqs '^[^#]*bookworm-backports' /etc/apt; then \
            echo 'deb http://deb.debian.org/debian bookworm-backports main' >/etc/apt/sources.list.d/backports.list; \
        fi && \
        apt-get update && \
        apt-get install -y --no-install-recommends $HTTP3 && \
        rm -rf /var/lib/apt/lists/*; \
    }
COPY --from=build /opt/balancer /opt/balancer
ENV PATH=/opt/balancer/bin:$PATH
# A new named volume gets the owner of the folder at which it is mounted.
RUN install -d -o 1000 -g 1000 -m 700 /var/lib/balancer /var/lib/balancer-certificates /var/lib/balancer-state
ENV STATE_DIRECTORY=/var/lib/balancer-state
# Buffered bodies need a disk, also with `--read-only`.
VOLUME /var/tmp
USER 1000:1000
EXPOSE 8080 8443 8443/udp
# The check ignores HTTP_PROXY, which would send it to another machine.
# The daemon answers 503 while it starts or stops. A stop takes as long as the last requests, so allow it two minutes.
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s \
    CMD ["python3", "-c", "from urllib.request import *; build_opener(ProxyHandler({})).open('http://127.0.0.1:9901/readyz')"]
STOPSIGNAL SIGTERM
ENTRYPOINT ["balancer"]
CMD ["run", "/etc/balancer/balancer.yaml"]
