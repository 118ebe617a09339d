// Tokens, with which programs log in. A new one is shown once.
import { send } from './api.js';
import { Form, shell } from './form.js';
import { usePages } from './lists.js';
import { Action, Field } from './parts.js';
import { html, useState } from './preact.js';
import { Loaded, SLOW_POLL_MS } from './reads.js';

function NewToken({ close, done }) {
  const [user, setUser] = useState('');
  const [days, setDays] = useState('90');
  return html`<${Form}
    title="New token"
    action="Create"
    close=${close}
    done=${done}
    command=${`ottla token add ${shell(user || 'NAME')} --expires ${days}d`}
    run=${() => send('POST', 'v1/tokens', { user, expires_s: Number(days) * 86400 })}
    result=${({ secret }) =>
      html`<p>The token is shown only now. Keep it where only its program can read it.</p>
        <pre>${secret}</pre>`}
  >
    <${Field} name="Programs log in as this user" value=${user} set=${setUser} required />
    <${Field} name="Days until it expires" value=${days} set=${setDays} type="number" min="1" required />
  <//>`;
}

export function Tokens({ refusal }) {
  const poll = usePages('v1/tokens?limit=200', SLOW_POLL_MS);
  const [dialog, setDialog] = useState(null);
  const close = () => setDialog(null);
  return html`<div class="tools">
      <p class="wide soft">Programs can log in with a token instead of a password.</p>
      <${Action} refusal=${refusal} class="main" onClick=${() => setDialog({ make: true })}>New token<//>
    </div>
    <${Loaded} of=${poll}>
      ${({ tokens }) =>
        tokens.length === 0
          ? html`<p class="empty">No tokens yet.</p>`
          : html`<table class="words">
                <thead>
                  <tr>
                    <th>User</th>
                    <th class="small">Token</th>
                    <th>Expires</th>
                    <td></td>
                  </tr>
                </thead>
                <tbody>
                  ${tokens.map(
                    (row) =>
                      html`<tr class="row" key=${row.token}>
                        <td>${row.user}</td>
                        <td class="mono small">${row.token}</td>
                        <td title=${row.expires}>${row.expires.slice(0, 10)}</td>
                        <td class="number">
                          <${Action}
                            refusal=${refusal}
                            class="danger"
                            onClick=${() => setDialog({ row })}
                            aria-label=${`Remove the token ${row.token}`}
                          >
                            Remove
                          <//>
                        </td>
                      </tr>`,
                  )}
                </tbody>
              </table>
              ${poll.footer('tokens')}`}
    <//>
    ${dialog?.make && html`<${NewToken} close=${close} done=${poll.refresh} />`}
    ${
      dialog?.row &&
      html`<${Form}
        title="Remove this token?"
        action="Remove"
        danger
        close=${close}
        done=${poll.refresh}
        command=${`ottla token rm ${dialog.row.token}`}
        run=${() => send('DELETE', `v1/tokens/${dialog.row.token}`)}
      >
        <p>Programs that use it as ${dialog.row.user} are disconnected.</p>
      <//>`
    }`;
}
