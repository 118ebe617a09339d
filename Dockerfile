# The image of a node. docs/guides/compose.md shows how to build and run it.
FROM python:3.15 AS build
COPY . /src
RUN python -m venv /opt/ottla
# Without the variable, a failed compilation would leave the slower, interpreted data path.
RUN OTTLA_REQUIRE_COMPILED=1 /opt/ottla/bin/pip install --no-cache-dir '/src[jwt,objects]'

FROM python:3.15-slim
COPY --from=build /opt/ottla /opt/ottla
RUN useradd --uid 1000 --user-group --no-create-home --home-dir /tmp ottla && install -d -o ottla -g ottla /data
ENV PATH=/opt/ottla/bin:$PATH OTTLA_DATA=/data
# A number, because Kubernetes cannot verify runAsNonRoot for a name.
USER 1000:1000
WORKDIR /data
VOLUME /data
EXPOSE 7080 9092
# A single node, for clients that use the ports published on the host. A new one is secured, unless OTTLA_INSECURE is true.
CMD ["sh", "-ec", "umask 077; mkdir -p secrets; \
     test -s secrets/cluster.key || head -c 32 /dev/urandom | base64 > secrets/cluster.key; \
     if test ! -e run.json && test \"$OTTLA_INSECURE\" != true; then \
       test -s secrets/admin.password || head -c 18 /dev/urandom | base64 > secrets/admin.password; \
       export OTTLA_ADMIN_PASSWORD_FILE=/data/secrets/admin.password; \
     fi; \
     test ! -s secrets/admin.password || echo 'The first password of the user admin is in /data/secrets/admin.password.' >&2; \
     exec ottla start --secret-file secrets/cluster.key --advertise \"${OTTLA_ADVERTISE:-127.0.0.1}\""]
