# The image of a node. docs/guides/compose.md shows how to build and run it.
FROM python:3.13 AS build
COPY . /src
RUN python -m venv /opt/ottla
# Without the variable, a failed compilation would leave the slower, interpreted data path.
RUN OTTLA_REQUIRE_COMPILED=1 /opt/ottla/bin/pip install --no-cache-dir '/src[jwt,objects]'

FROM python:3.13-slim
COPY --from=build /opt/ottla /opt/ottla
RUN useradd --uid 1000 --user-group --no-create-home --home-dir /tmp ottla && install -d -o ottla -g ottla /data
ENV PATH=/opt/ottla/bin:$PATH OTTLA_DATA=/data
# A number, because Kubernetes cannot verify runAsNonRoot for a name.
USER 1000:1000
WORKDIR /data
VOLUME /data
EXPOSE 7080 9092
# A single node without a secret, for clients that use the ports published on the host.
CMD ["sh", "-c", "exec ottla start --insecure --advertise \"${OTTLA_ADVERTISE:-127.0.0.1}\""]
