// The shares of each node that users, client ids and addresses may use.
import { send } from './api.js';
import { Choice, Form, shell } from './form.js';
import { usePages } from './lists.js';
import { Action, Field } from './parts.js';
import { html, useState } from './preact.js';
import { Loaded, SLOW_POLL_MS, useRefusal } from './reads.js';
import { bytes, whole } from './text.js';

const LIMITS = {
  produce: {
    name: 'produce rate',
    unit: 'MB/s',
    times: 1e6,
    show: (limit) => `produce ${bytes(limit)}/s`,
    command: 'MB',
  },
  consume: { name: 'fetch rate', unit: 'MB/s', times: 1e6, show: (limit) => `fetch ${bytes(limit)}/s`, command: 'MB' },
  requests: {
    name: 'request time',
    unit: 'percent of a CPU core',
    times: 1,
    show: (limit) => `${limit} % of a core`,
    command: '%',
  },
  mutations: {
    name: 'partition mutations',
    unit: 'partitions/s',
    times: 1,
    show: (limit) => `change ${whole(limit)} partitions/s`,
    command: '',
  },
  connections: {
    name: 'connection rate',
    unit: 'connections/s',
    times: 1,
    show: (limit) => `${whole(limit)} new connections/s`,
    command: '',
  },
};
const KINDS = { user: 'a user', client: 'a client id', ip: 'an IP address' };
const entity = (row) =>
  Object.keys(KINDS)
    .filter((kind) => row[kind] !== null)
    .map((kind) => `${kind} ${row[kind] === '*' ? '(default)' : row[kind]}`)
    .join(', ');
const options = (row) =>
  Object.keys(KINDS)
    .filter((kind) => row[kind] !== null)
    .map((kind) => `--${kind} ${shell(row[kind])}`)
    .join(' ');

function NewQuota({ close, done }) {
  const [kind, setKind] = useState('user');
  const [name, setName] = useState('');
  const [limit, setLimit] = useState('produce');
  const [value, setValue] = useState('');
  const kinds = kind === 'ip' ? ['connections'] : Object.keys(LIMITS).filter((each) => each !== 'connections');
  const chosen = kinds.includes(limit) ? limit : kinds[0];
  return html`<${Form}
    title="New quota"
    action="Set"
    close=${close}
    done=${done}
    command=${`ottla quota set --${kind} ${shell(name || 'NAME')} ${chosen}=${value}${LIMITS[chosen].command}`}
    run=${() => send('POST', 'v1/quotas', { [kind]: name, [chosen]: Number(value) * LIMITS[chosen].times })}
  >
    <${Choice} name="Entity" value=${kind} set=${setKind} of=${KINDS} />
    <${Field} name="Name (* sets the default)" value=${name} set=${setName} required />
    <${Choice}
      name="Limit"
      value=${chosen}
      set=${setLimit}
      of=${Object.fromEntries(kinds.map((each) => [each, LIMITS[each].name]))}
    />
    <${Field}
      name=${`Maximum, in ${LIMITS[chosen].unit}`}
      value=${value}
      set=${setValue}
      type="number"
      min="0"
      step="any"
      required
    />
  <//>`;
}

export function Quotas() {
  const refusal = useRefusal('alter-configs', 'cluster');
  const poll = usePages('v1/quotas?limit=200', SLOW_POLL_MS);
  const [dialog, setDialog] = useState(null);
  const close = () => setDialog(null);
  return html`<div class="tools">
      <p class="wide soft">These limits apply per node.</p>
      <${Action} refusal=${refusal} class="main" onClick=${() => setDialog({ make: true })}>New quota<//>
    </div>
    <${Loaded} of=${poll}>
      ${({ quotas }) =>
        quotas.length === 0
          ? html`<p class="empty">No quotas yet: clients are not throttled.</p>`
          : html`<table class="words">
                <thead>
                  <tr>
                    <th>Entity</th>
                    <th>Limits</th>
                    <td></td>
                  </tr>
                </thead>
                <tbody>
                  ${quotas.map(
                    (row) =>
                      html`<tr class="row" key=${options(row)}>
                        <td>${entity(row)}</td>
                        <td>
                          ${Object.keys(LIMITS)
                            .filter((each) => row[each] !== null)
                            .map((each) => LIMITS[each].show(row[each]))
                            .join(', ')}
                        </td>
                        <td class="number">
                          <${Action}
                            refusal=${refusal}
                            class="danger"
                            onClick=${() => setDialog({ row })}
                            aria-label=${`Remove the quota of ${entity(row)}`}
                          >
                            Remove
                          <//>
                        </td>
                      </tr>`,
                  )}
                </tbody>
              </table>
              ${poll.footer('quotas')}`}
    <//>
    ${dialog?.make && html`<${NewQuota} close=${close} done=${poll.refresh} />`}
    ${
      dialog?.row &&
      html`<${Form}
        title="Remove this quota?"
        action="Remove"
        danger
        close=${close}
        done=${poll.refresh}
        command=${`ottla quota unset ${options(dialog.row)}`}
        run=${() =>
          send(
            'DELETE',
            `v1/quotas?${new URLSearchParams(
              Object.keys(KINDS)
                .filter((kind) => dialog.row[kind] !== null)
                .map((kind) => [kind, dialog.row[kind]]),
            )}`,
          )}
      >
        <p>All limits for ${entity(dialog.row)} are removed.</p>
      <//>`
    }`;
}
