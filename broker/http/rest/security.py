"""The security mode, and the clients that mode ``on`` would refuse."""

from itertools import starmap

import msgspec

from ottla.client.administration import security_modes as modes
from ottla.client.administration.remedies import by_client, refused_row

from .access_answers import Mode, RefusalList, RefusedClient, SecurityState
from .answers import Done, Unanswered
from .clusters import NoQuery
from .door import RestContext


async def show_security(door: RestContext, query: NoQuery) -> SecurityState:
    """Return the security mode, and how many users and tokens there are."""
    admin = await door.admin()
    users, tokens = await admin.list_users(), await admin.list_tokens()
    return SecurityState(
        mode=await admin.security_mode(),
        super_users=[user.name for user in users if user.is_super],
        users=len(users),
        tokens=len(tokens),
        without_tls=modes.plain_clients(node.details for node in (await admin.describe_cluster()).nodes),
    )


async def set_mode(door: RestContext, query: NoQuery, body: Mode) -> Done:
    """Set the security mode. Mode "on" is refused if it would refuse clients that are served now."""
    admin = await door.admin()
    if body.mode == "on" and not body.force:
        await modes.check_nobody_is_refused(admin)
        if not body.plain_text:
            modes.check_nobody_is_cut_off(node.details for node in (await admin.describe_cluster()).nodes)
    await modes.set_mode(admin, body.mode, plain_text=body.plain_text)
    return Done(True)


async def list_refusals(door: RestContext, query: NoQuery) -> RefusalList:
    """List the clients that mode "on" would refuse, as mode "trial" notes them."""
    found = await (await door.admin()).list_refusals()
    return RefusalList(
        refusals=msgspec.convert([*starmap(refused_row, by_client(found.refusals).items())], list[RefusedClient]),
        left_out=found.left_out,
        unanswered=[Unanswered(node, problem) for node, problem in sorted(found.unanswered.items())],
    )


async def forget_refusals(door: RestContext, query: NoQuery) -> Done:
    """Begin the list of clients that mode "on" would refuse anew."""
    await (await door.admin()).list_refusals(forget=True)
    return Done(True)
