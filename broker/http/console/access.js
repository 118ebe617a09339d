// The users with their logins and permissions, and the clients that mode on would refuse.
import { link } from './address.js';
import { hasLogin, send } from './api.js';
import { Check, Choice, Form, shell } from './form.js';
import { Filter, usePages } from './lists.js';
import { Action, Field } from './parts.js';
import { Permissions } from './permissions.js';
import { html, useState } from './preact.js';
import { Quotas } from './quotas.js';
import { Loaded, SLOW_POLL_MS, useRead, useRefusal } from './reads.js';
import { whole } from './text.js';
import { Tokens } from './tokens.js';

const TABS = { users: 'Users', permissions: 'Permissions', tokens: 'Tokens', quotas: 'Quotas', refused: 'Refused' };
const MODES = {
  open: 'Every client may do everything, and nothing is checked.',
  trial: 'Every client may do everything, and can try its login.',
  on: 'Only clients that log in are served, as far as they have the permissions.',
};
const KINDS = { '': 'as granted by ACLs', super: 'everything (super user)' };

function ChangeMode({ now, close, done }) {
  const [mode, setMode] = useState(now);
  const [plain, setPlain] = useState(false);
  const [force, setForce] = useState(false);
  const command = { open: 'off', trial: 'trial', on: `on${plain ? ' --plain-text' : ''}${force ? ' --force' : ''}` }[
    mode
  ];
  return html`<${Form}
    title="Change the mode"
    action="Apply"
    close=${close}
    done=${done}
    command=${`ottla secure ${command}`}
    run=${() => send('POST', 'v1/security', mode === 'on' ? { mode, plain_text: plain, force } : { mode })}
  >
    <${Choice} name="Mode" value=${mode} set=${setMode} of=${{ open: 'open', trial: 'trial', on: 'on' }} />
    <p class="soft">${MODES[mode]}</p>
    ${
      mode === 'on' &&
      html`<${Check} name="Also serve clients on other machines without TLS" value=${plain} set=${setPlain} />
        <${Check} name="Even if clients would be refused that are served now" value=${force} set=${setForce} />`
    }
  <//>`;
}

function NewUser({ close, done }) {
  const [user, setUser] = useState('');
  const [password, setPassword] = useState('');
  const [kind, setKind] = useState('');
  return html`<${Form}
    title="New user"
    action="Add"
    close=${close}
    done=${done}
    command=${`ottla user add ${shell(user || 'NAME')}${kind && ' --super'}`}
    run=${() => send('POST', 'v1/users', { user, password, super: kind === 'super' })}
  >
    <${Field} name="Name" value=${user} set=${setUser} required />
    <${Field}
      name="Password"
      value=${password}
      set=${setPassword}
      type="password"
      autocomplete="new-password"
      required
    />
    <${Choice} name="Permissions" value=${kind} set=${setKind} of=${KINDS} />
  <//>`;
}

function NewPassword({ user, close, done }) {
  const [password, setPassword] = useState('');
  return html`<${Form}
    title=${`A new password for ${user}`}
    action="Change"
    close=${close}
    done=${done}
    command=${`ottla user passwd ${shell(user)}`}
    run=${() => send('PATCH', `v1/users/${encodeURIComponent(user)}`, { password })}
  >
    <p>The user's tokens end, and connections that use the old password are closed.</p>
    <${Field}
      name="Password"
      value=${password}
      set=${setPassword}
      type="password"
      autocomplete="new-password"
      required
    />
  <//>`;
}

function Users({ query, setQuery, refusal }) {
  const match = query.match || '';
  const poll = usePages(`v1/users?limit=200&match=${encodeURIComponent(match)}`, SLOW_POLL_MS);
  const [dialog, setDialog] = useState(null);
  const close = () => setDialog(null);
  return html`<div class="tools">
      <${Filter} query=${query} setQuery=${setQuery} />
      <${Action} refusal=${refusal} class="main" onClick=${() => setDialog({ make: true })}>New user<//>
    </div>
    <${Loaded} of=${poll}>
      ${({ users, total }) =>
        total === 0
          ? html`<p class="empty">
              ${match ? 'No user matches.' : html`No users yet. Start with a super user: <code>ottla secure</code>`}
            </p>`
          : html`<table class="words">
                <thead>
                  <tr>
                    <th>User</th>
                    <th>Permissions</th>
                    <th class="small">Mechanisms</th>
                    <td></td>
                  </tr>
                </thead>
                <tbody>
                  ${users.map(
                    (row) =>
                      html`<tr class="row" key=${row.user}>
                        <td>${row.user}</td>
                        <td>
                          ${
                            row.super
                              ? 'everything'
                              : html`<a
                                  href=${`${link('access', 'permissions')}?match=${encodeURIComponent(`User:${row.user} `)}`}
                                >
                                  see permissions
                                </a>`
                          }
                        </td>
                        <td class="soft small">${row.mechanisms.join(', ')}</td>
                        <td class="number">
                          <${Action}
                            refusal=${refusal}
                            onClick=${() => setDialog({ change: row.user })}
                            aria-label=${`Change the password of ${row.user}`}
                          >
                            Password
                          <//>
                          <${Action}
                            refusal=${refusal}
                            class="danger"
                            onClick=${() => setDialog({ remove: row.user })}
                            aria-label=${`Remove ${row.user}`}
                          >
                            Remove
                          <//>
                        </td>
                      </tr>`,
                  )}
                </tbody>
              </table>
              ${poll.footer('users')}`}
    <//>
    ${dialog?.make && html`<${NewUser} close=${close} done=${poll.refresh} />`}
    ${dialog?.change && html`<${NewPassword} user=${dialog.change} close=${close} done=${poll.refresh} />`}
    ${
      dialog?.remove &&
      html`<${Form}
        title=${`Remove ${dialog.remove}?`}
        confirm=${dialog.remove}
        action="Remove the user"
        danger
        close=${close}
        command=${`ottla user rm ${shell(dialog.remove)}`}
        done=${poll.refresh}
        run=${() => send('DELETE', `v1/users/${encodeURIComponent(dialog.remove)}`)}
      >
        <p>Its permissions, tokens, certificates and connections end.</p>
      <//>`
    }`;
}

function Refused({ mode, changeMode }) {
  if (mode === 'on')
    return html`<p class="empty">
      Mode on refuses clients that lack a login or a permission. To see them: <code>ottla audit</code>
    </p>`;
  if (mode === 'open')
    return html`<p class="empty">
        Mode <code>open</code> records no refusals. Mode <code>trial</code> still serves all clients, and lists here
        what mode <code>on</code> would refuse.
      </p>
      <button class="main" onClick=${changeMode}>Change the mode</button>`;
  return html`<${NotReady} />`;
}

function NotReady() {
  const poll = useRead('v1/refusals', SLOW_POLL_MS);
  return html`${
      !hasLogin() &&
      html`<p class="note">
        This console is one of these clients until you log in.
        <button onClick=${() => dispatchEvent(new Event('login'))}>Log in</button>
      </p>`
    }
    <${Loaded} of=${poll}>
      ${({ refusals, left_out: others, unanswered }) =>
        html` ${unanswered.map(
            (each) =>
              html`<p class="note" key=${each.node}>The clients of n${each.node} are missing: ${each.problem}</p>`,
          )}
          ${
            refusals.length === 0
              ? html`<p class="empty">Mode on would refuse none of the clients that were here since the list began.</p>`
              : html`<table class="words">
                  <thead>
                    <tr>
                      <th>Client</th>
                      <th>Missing</th>
                      <th class="small">Remedy</th>
                    </tr>
                  </thead>
                  <tbody>
                    ${refusals.map(
                      (row) =>
                        html`<tr class="row" key=${JSON.stringify([row.user, row.client, row.host])}>
                          <td>${row.user} <span class="soft">${row.client} ${row.host}</span></td>
                          <td>${row.lacks}</td>
                          <td class="small">
                            ${row.remedy
                              .split('; ')
                              .map((command) => html`<div key=${command}><code>${command}</code></div>`)}
                          </td>
                        </tr>`,
                    )}
                  </tbody>
                </table>`
          }
          ${
            others > 0 &&
            html`<p class="note">
              ${whole(others)} more requests would be refused. Clear the list to see their clients.
            </p>`
          }
          <${Form}
            class="tools"
            action="Clear the list"
            repeatable
            run=${() => send('DELETE', 'v1/refusals')}
            done=${poll.refresh}
          >
            <p class="soft">A client leaves the list when it has logged in and has the permissions.</p>
          <//>`}
    <//>`;
}

export function Access({ tab = 'users', query, setQuery }) {
  const state = useRead('v1/security', SLOW_POLL_MS);
  const [changing, setChanging] = useState(false);
  const refusal = useRefusal('alter', 'cluster');
  const parts = { users: Users, permissions: Permissions, tokens: Tokens, quotas: Quotas, refused: Refused };
  const changeMode = () => setChanging(true);
  return html`<div class="head">
      <h1>Access</h1>
      ${state.data && html`<${Action} refusal=${refusal} onClick=${changeMode}>Mode: ${state.data.mode}<//>`}
    </div>
    ${
      state.error?.status === 403 &&
      html`<p>To see users and permissions, you need this: <code>ottla acl grant NAME describe cluster</code></p>`
    }
    <${Loaded} of=${state}>
      ${({ mode, without_tls: plain }) =>
        html`<p class="soft">${MODES[mode]}</p>
          ${
            mode !== 'on' &&
            plain.length > 0 &&
            html`<p class="note">
              Mode on would disconnect these clients, since they use no TLS:
              ${plain.slice(0, 10).join(', ')}${plain.length > 10 && ` and ${whole(plain.length - 10)} more`}
            </p>`
          }
          <nav class="tabs" aria-label="Access sections">
            ${Object.entries(TABS).map(
              ([key, title]) =>
                html`<a key=${key} href=${link('access', key)} aria-current=${key === tab ? 'page' : null}>
                  ${title}
                </a>`,
            )}
          </nav>
          <${parts[tab] || Users}
            key=${tab}
            query=${query}
            setQuery=${setQuery}
            mode=${mode}
            refusal=${refusal}
            changeMode=${changeMode}
          />`}
    <//>
    ${
      changing &&
      state.data &&
      html`<${ChangeMode} now=${state.data.mode} close=${() => setChanging(false)} done=${state.refresh} />`
    }`;
}
