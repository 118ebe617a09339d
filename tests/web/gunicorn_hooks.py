"""The configuration file of gunicorn. Its hooks log which process has sent each page view, and send some themselves."""

import os
import sys
import uuid

control_socket_disable = True  # it would be a file in the home directory

if {"gevent", "--preload"} <= set(sys.argv):
    # Django needs this before its import: otherwise all greenlets of a worker share one database connection.
    from gevent import monkey

    monkey.patch_all()


def _log_view(log, path):
    log.info("View %s in [%d]", path, os.getpid())


def _send_view(log, name):
    from shop.urls import producer

    path = f"/{name}/{uuid.uuid4()}"
    _log_view(log, path)
    return producer.send_nowait("page-views", path)


def pre_fork(server, worker):
    """With --preload, let the worker inherit a producer that is connected and has a record in its buffer."""
    if server.cfg.preload_app:
        _send_view(server.log, "master").result()
        _send_view(server.log, "master")


def post_worker_init(worker):
    worker.log.info("Started server process [%d]", os.getpid())  # as uvicorn logs it


def pre_request(worker, request):
    if request.method == "GET":
        _log_view(worker.log, request.uri)


def worker_exit(server, worker):
    """Act as a request of the last moment, whose record only the flush at exit sends."""
    if worker.pid == os.getpid():
        _send_view(server.log, "exit")
