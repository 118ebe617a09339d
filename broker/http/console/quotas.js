// The shares of each node that users, client ids and addresses may use.
import { Action, Loaded, html, usePoll, useRefusal, useState } from './parts.js';
import { send } from './api.js';
import { Choice, Field, Form, SLOWLY, shell } from './access_forms.js';
import { bytes, whole } from './text.js';

const LIMITS = {
  produce: { name: 'write', unit: 'MB a second', times: 1e6, show: (limit) => `write ${bytes(limit)}/s`, command: 'MB' },
  consume: { name: 'read', unit: 'MB a second', times: 1e6, show: (limit) => `read ${bytes(limit)}/s`, command: 'MB' },
  requests: { name: 'processor time', unit: 'per cent of a core', times: 1, show: (limit) => `${limit} % of a core`, command: '%' },
  mutations: { name: 'changes of partitions', unit: 'partitions a second', times: 1, show: (limit) => `change ${whole(limit)} partitions/s`, command: '' },
  connections: { name: 'new connections', unit: 'connections a second', times: 1, show: (limit) => `${whole(limit)} new connections/s`, command: '' },
};
const KINDS = { user: 'a user', client: 'a client id', ip: 'an IP address' };
const whom = (row) => Object.keys(KINDS).filter((kind) => row[kind] !== null).map((kind) => `${kind} ${row[kind] === '*' ? 'without a quota of its own' : row[kind]}`).join(', ');
const options = (row) => Object.keys(KINDS).filter((kind) => row[kind] !== null).map((kind) => `--${kind} ${shell(row[kind])}`).join(' ');

function NewQuota({ close, done }) {
  const [kind, setKind] = useState('user');
  const [name, setName] = useState('');
  const [limit, setLimit] = useState('produce');
  const [value, setValue] = useState('');
  const kinds = kind === 'ip' ? ['connections'] : Object.keys(LIMITS).filter((each) => each !== 'connections');
  const chosen = kinds.includes(limit) ? limit : kinds[0];
  return html`<${Form} title="New quota" action="Set" close=${close} done=${done} command=${`ottla quota set --${kind} ${shell(name || 'NAME')} ${chosen}=${value}${LIMITS[chosen].command}`}
      run=${() => send('POST', 'v1/quotas', { [kind]: name, [chosen]: Number(value) * LIMITS[chosen].times })}>
    <${Choice} name="For" value=${kind} set=${setKind} of=${KINDS} />
    <${Field} name="Name (* is each one without a quota of its own)" value=${name} set=${setName} required />
    <${Choice} name="Limit" value=${chosen} set=${setLimit} of=${Object.fromEntries(kinds.map((each) => [each, LIMITS[each].name]))} />
    <${Field} name=${`At most, in ${LIMITS[chosen].unit}`} value=${value} set=${setValue} type="number" min="0" step="any" required /><//>`;
}

export function Quotas() {
  const refusal = useRefusal('alter-configs', 'cluster');
  const look = usePoll('v1/quotas?limit=1000', SLOWLY);
  const [dialog, setDialog] = useState(null);
  const close = () => setDialog(null);
  return html`<div class="tools"><p class="wide soft">Each node applies these limits by itself.</p><${Action} refusal=${refusal} class="main" onClick=${() => setDialog({ make: true })}>New quota<//></div>
    <${Loaded} of=${look}>${({ quotas }) => quotas.length === 0 ? html`<p class="empty">No quotas yet: every client may use as much as there is.</p>`
      : html`<table class="words"><thead><tr><th>For</th><th>At most</th><td></td></tr></thead><tbody>${quotas.map((row) => html`<tr class="row" key=${options(row)}>
          <td>${whom(row)}</td><td>${Object.keys(LIMITS).filter((each) => row[each] !== null).map((each) => LIMITS[each].show(row[each])).join(', ')}</td>
          <td class="number"><${Action} refusal=${refusal} class="danger" onClick=${() => setDialog({ row })} aria-label=${`Remove the quota of ${whom(row)}`}>Remove<//></td></tr>`)}</tbody></table>`}<//>
    ${dialog?.make && html`<${NewQuota} close=${close} done=${look.again} />`}
    ${dialog?.row && html`<${Form} title="Remove this quota?" action="Remove" danger close=${close} done=${look.again} command=${`ottla quota unset ${options(dialog.row)}`}
        run=${() => send('DELETE', `v1/quotas?${new URLSearchParams(Object.keys(KINDS).filter((kind) => dialog.row[kind] !== null).map((kind) => [kind, dialog.row[kind]]))}`)}>
      <p>All limits for ${whom(dialog.row)} end.</p><//>`}`;
}
