// The permissions of each user, and a form that tests a permission.
import { get, send } from './api.js';
import { Choice, Form, shell } from './form.js';
import { Filter, usePages } from './lists.js';
import { Action, Field } from './parts.js';
import { html, useState } from './preact.js';
import { Loaded, SLOW_POLL_MS } from './reads.js';

const SINGLE = ['read', 'write', 'create', 'delete', 'alter', 'describe', 'alter-configs', 'describe-configs'];
const BUNDLES = {
  produce: 'produce to topics',
  consume: 'consume topics, in groups',
  manage: 'manage topics and groups',
  team: 'do all work under a prefix, as a team',
};
const OPERATIONS = {
  ...BUNDLES,
  ...Object.fromEntries(SINGLE.map((each) => [each, `only ${each}`])),
  all: 'all operations on a resource',
};
const words = (text) => text.split(/\s+/).filter(Boolean);
const person = (principal) => (principal === 'User:*' ? 'everybody' : principal.replace(/^User:/, ''));

// One row for all that a user may do with a resource from an address.
function groupAcls(acls) {
  const rows = new Map();
  for (const { operation, ...rest } of acls) {
    const key = JSON.stringify([rest.principal, rest.resource, rest.host, rest.permission]);
    if (!rows.has(key)) rows.set(key, { ...rest, key, operations: [] });
    rows.get(key).operations.push(operation);
  }
  return [...rows.values()];
}

function Grant({ first, close, done }) {
  const [user, setUser] = useState(first.user || '');
  const [what, setWhat] = useState(first.operation || 'consume');
  const [resources, setResources] = useState(first.resource || '');
  const [groups, setGroups] = useState('');
  const [permission, setPermission] = useState('allow');
  const deny = permission === 'deny';
  const named = what === 'consume' || what === 'manage' ? words(groups) : [];
  const command = [
    'ottla acl grant',
    shell(user || 'NAME'),
    what,
    ...words(resources).map(shell),
    ...named.map((each) => `-g ${shell(each)}`),
    deny ? '--deny' : '',
  ].join(' ');
  return html`<${Form}
    title="New permission"
    action=${deny ? 'Deny' : 'Grant'}
    close=${close}
    done=${done}
    command=${command}
    run=${() => send('POST', 'v1/acls', { user, operations: what, resources: words(resources), groups: named, deny })}
  >
    <${Field} name="User (* is everybody)" value=${user} set=${setUser} required />
    <${Choice} name="Operations" value=${what} set=${setWhat} of=${OPERATIONS} />
    ${
      what in BUNDLES
        ? html`<${Field}
              name=${what === 'team' ? 'Prefix, such as pay.*' : 'Topics (logs-* is every name that begins with logs-)'}
              value=${resources}
              set=${setResources}
            />
            ${
              (what === 'consume' || what === 'manage') &&
              html`<${Field} name="Groups" value=${groups} set=${setGroups} />`
            }`
        : html`<${Field}
            name="Resource, such as topic:orders, group:billing or cluster"
            value=${resources}
            set=${setResources}
            required
          />`
    }
    <${Choice}
      name="Permission"
      value=${permission}
      set=${setPermission}
      of=${{ allow: 'allow', deny: 'deny, overriding any allow' }}
    />
  <//>`;
}

function Remove({ row, close, done }) {
  const { principal, operations, resource, host, permission } = row;
  const deny = permission === 'deny';
  const params = new URLSearchParams({ user: principal, operations: operations.join(), resource, host, deny });
  const command = [
    'ottla acl revoke',
    shell(person(principal) === 'everybody' ? '*' : person(principal)),
    operations.join(),
    shell(resource),
    host === '*' ? '' : `--host ${host}`,
    deny ? '--deny' : '',
  ]
    .filter(Boolean)
    .join(' ');
  return html`<${Form}
    title="Remove this permission?"
    action="Remove"
    danger
    close=${close}
    done=${done}
    command=${command}
    run=${() => send('DELETE', `v1/acls?${params}`)}
  >
    <p>${person(principal)} ${deny ? 'may not' : 'may'} ${operations.join(', ')}: ${resource}</p>
  <//>`;
}

function reason({ allowed, entry }, user) {
  if (entry)
    return `${person(entry.principal)} ${
      entry.permission === 'deny' ? 'may not' : 'may'
    } ${entry.operation}: ${entry.resource}.`;
  return allowed ? `${user} is a super user.` : 'Nothing allows it.';
}

function PermissionTest({ grant, refusal }) {
  const [check, setCheck] = useState({ user: '', operation: 'read', resource: '' });
  const change = (name) => (value) => setCheck({ ...check, [name]: value });
  const run = async () => ({ check, decision: await get(`v1/acls/test?${new URLSearchParams(check)}`) });
  const result = ({ check: tested, decision }) =>
    tested === check &&
    html`<p class="note">
      <strong class=${decision.allowed ? 'good' : 'bad'}>${decision.allowed ? 'Yes.' : 'No.'}</strong>
      ${reason(decision, check.user)}
      ${
        !decision.allowed &&
        !decision.entry &&
        html`<${Action} type="button" refusal=${refusal} onClick=${() => grant(check)}>Grant it<//>`
      }
      <br /><code class="soft">ottla acl test ${shell(check.user)} ${check.operation} ${shell(check.resource)}</code>
    </p>`;
  return html`<${Form} class="tools" label="Test a permission" action="Test" repeatable run=${run} result=${result}>
    <${Field} name="Principal" value=${check.user} set=${change('user')} required />
    <${Choice}
      name="Operation"
      value=${check.operation}
      set=${change('operation')}
      of=${Object.fromEntries(SINGLE.map((each) => [each, each]))}
    />
    <${Field} name="Resource" value=${check.resource} set=${change('resource')} placeholder="topic:orders" required />
  <//>`;
}

export function Permissions({ query, setQuery, refusal }) {
  const match = query.match || '';
  const poll = usePages(`v1/acls?limit=1000&match=${encodeURIComponent(match)}`, SLOW_POLL_MS);
  const [dialog, setDialog] = useState(null);
  const close = () => setDialog(null);
  return html`<${PermissionTest} refusal=${refusal} grant=${(first) => setDialog({ first })} />
    <div class="tools">
      <${Filter} query=${query} setQuery=${setQuery} />
      <${Action} refusal=${refusal} class="main" onClick=${() => setDialog({ first: {} })}>New permission<//>
    </div>
    <${Loaded} of=${poll}>
      ${({ acls, total }) =>
        total === 0
          ? html`<p class="empty">
              ${match ? 'No permission matches.' : 'No permissions yet. In mode on, only super users may do anything.'}
            </p>`
          : html`<table class="words">
                <thead>
                  <tr>
                    <th>User</th>
                    <th>Operations</th>
                    <th>Resource</th>
                    <th class="small">Host</th>
                    <td></td>
                  </tr>
                </thead>
                <tbody>
                  ${groupAcls(acls).map(
                    (row) =>
                      html`<tr class="row" key=${row.key}>
                        <td>${person(row.principal)}</td>
                        <td>
                          ${
                            row.permission === 'deny' && html`<span class="bad">not</span>${' '}`
                          }${row.operations.join(', ')}
                        </td>
                        <td>${row.resource}</td>
                        <td class="soft small">${row.host === '*' ? 'any address' : row.host}</td>
                        <td class="number">
                          <${Action}
                            refusal=${refusal}
                            class="danger"
                            onClick=${() => setDialog({ row })}
                            aria-label=${`Remove ${person(row.principal)}: ${row.operations.join(', ')} ${row.resource}`}
                          >
                            Remove
                          <//>
                        </td>
                      </tr>`,
                  )}
                </tbody>
              </table>
              ${poll.footer('entries')}`}
    <//>
    ${dialog?.first && html`<${Grant} first=${dialog.first} close=${close} done=${poll.refresh} />`}
    ${dialog?.row && html`<${Remove} row=${dialog.row} close=${close} done=${poll.refresh} />`}`;
}
