"""Records which topic owns each folder of the remote store, since a restored topic uses parts in other topics' folders.

    CLUSTER/TOPIC-ID/owner/N               names the Nth topic that took this folder over
    CLUSTER/TOPIC-ID/taken/CLUSTER/TOPIC   empty: the first topic has taken over the second's folder, or was about to

Without an owner file, a folder belongs to the topic in its path. The files are created and never replaced, so of
two topics that take over at the same time, one is refused. Only the owner deletes in a folder, and a topic that has
lost its own folder commits no more parts. A topic reads the owner files just before it deletes or commits.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from ottla.objects.store import ObjectExists, ObjectMissing, RemoteStore, list_all

OWNER, TAKEN = "owner/", "taken/"
OWNER_BYTES_MAX = 1_000


class Owner(NamedTuple):
    """The topic that owns some remote parts. ``folder`` identifies that topic, and ``files`` counts the takeovers."""

    folder: str
    files: int


def topic_folder_of(name: str) -> str:
    """Return the prefix ``CLUSTER/TOPIC-ID/`` of a remote object's or folder's name."""
    return "/".join(name.split("/")[:2]) + "/"


def is_owner_file(name: str) -> bool:
    """Return whether an object's name is below ``CLUSTER/TOPIC-ID/owner/``."""
    return name.startswith(topic_folder_of(name) + OWNER)


def is_ownership_file(name: str) -> bool:
    """Return whether a remote object records a takeover: it is in its topic's folder ``owner/`` or ``taken/``."""
    return is_owner_file(name) or name.startswith(topic_folder_of(name) + TAKEN)


async def read_owner(store: RemoteStore, folder: str) -> Owner:
    """Return the owner of a topic's folder. A missing bucket looks like a folder that was never taken over."""
    owner = Owner(folder, 0)
    while True:
        try:
            data = await store.read(f"{folder}{OWNER}{owner.files + 1}", 0, OWNER_BYTES_MAX)
        except ObjectMissing:
            return owner
        owner = Owner(data.decode("ascii", "replace").strip(), owner.files + 1)


async def take_over(store: RemoteStore, folder: str, *, source: str, target: str) -> Owner:
    """Pass the ownership of ``folder`` from the topic ``source`` to ``target``, and return the resulting owner.

    Nothing changes if ``source`` is not the owner. Both topics are named by their folders.
    """
    owner = await read_owner(store, folder)
    if owner.folder != source:
        return owner
    with suppress(ObjectExists):
        await store.create(f"{target}{TAKEN}{folder.removesuffix('/')}", [b""])
    with suppress(ObjectExists):  # of an earlier attempt, or of another topic
        await store.create(f"{folder}{OWNER}{owner.files + 1}", [f"{target}\n".encode()])
    return await read_owner(store, folder)


async def taken_folders(store: RemoteStore, folder: str) -> Sequence[str]:
    """Return the folders that the topic with this ``folder`` has taken over, or has begun to take over."""
    return [each.name.removeprefix(folder + TAKEN) + "/" async for each in list_all(store, folder + TAKEN)]


async def empty_folder(store: RemoteStore, folder: str) -> None:
    """Delete everything in a topic's folder. The owner files go last, so that an interrupted deletion can continue."""
    last: list[str] = []
    after = ""
    while page := await store.list(folder, after):
        await store.delete([each.name for each in page if not is_owner_file(each.name)])
        last += [each.name for each in page if is_owner_file(each.name)]
        after = page[-1].name
    await store.delete(last)
