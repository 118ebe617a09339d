import { Action, Confirm, Loaded, Paged, go, html, link, usePoll, useRefusal, useState } from './parts.js';
import { Readers } from './readers.js';
import { Records } from './records.js';
import { TopicHistory } from './history.js';
import { AddPartitions, Settings, Warnings } from './topic_settings.js';
import { send } from './api.js';
import { bytes, whole } from './text.js';

const TABS = { records: 'Records', partitions: 'Partitions', groups: 'Groups', settings: 'Settings' };

function Partitions({ partitions }) {
  const tiered = partitions.some((row) => row.remote);
  return html`<table><thead><tr><th class="number">Partition</th><th>Leader</th><th>Replicas</th><th class="number">Records</th><th class="number small">Start offset</th><th class="number small">End offset</th><th class="number">${tiered ? 'Local size' : 'Size'}</th>${tiered && html`<th class="number">Remote size</th><th class="number small">Not uploaded</th>`}</tr></thead>
    <tbody>${partitions.map((row) => html`<tr class="row" key=${row.partition}><td class="number">${row.partition}</td>
      <td class=${row.leader === null ? 'bad' : ''}>${row.leader === null ? 'none' : `n${row.leader}`}</td>
      <td>${row.replicas.map((node) => html`<span key=${node} class=${row.isr.includes(node) ? '' : 'warn'}>n${node}${row.adding.includes(node) ? ' adding' : row.removing.includes(node) ? ' removing' : !row.isr.includes(node) && ' out of sync'} </span>`)}${row.move && html`<span class="soft">(automatic move: ${row.move}) </span>`}${row.pinned && html`<span class="soft">(pinned)</span>`}</td>
      <td class="number">${whole(row.end === null ? null : row.end - row.start)}</td><td class="number small">${row.start ?? 'unknown'}</td><td class="number small">${row.end ?? 'unknown'}</td>
      <td class="number">${bytes(row.bytes)}</td>
      ${tiered && html`<td class="number">${bytes(row.remote?.bytes ?? null)}</td><td class="number small">${whole(row.remote && row.end !== null ? Math.max(0, row.end - row.remote.end) : null)}</td>`}</tr>`)}</tbody></table>`;
}

// A refusal, as of a protected topic, takes the place of the question. A node that cannot count does not prevent it.
function Delete({ topic, close }) {
  const path = `v1/topics/${encodeURIComponent(topic)}`;
  const losses = usePoll(`${path}/losses`, 0);
  const unknown = losses.error?.status >= 500;
  return html`<${Confirm} title=${`Delete ${topic}?`} name=${topic} action="Delete the topic" command=${`ottla topic rm ${topic}`} close=${close}
    clusterId=${losses.data?.cluster_id} ready=${unknown || (losses.data !== null && !losses.error)} run=${async () => { await send('DELETE', path); go('topics'); }}>
    <${Loaded} of=${losses}>${(found) => html`<${Warnings} of=${found} />`}<//>${unknown && html`<p>How many records would go, and who has not read them, is unknown.</p>`}<//>`;
}

export function Topic({ name, tab = 'records', query, setQuery }) {
  const poll = usePoll(`v1/topics/${encodeURIComponent(name)}`, tab === 'records' ? 10000 : 2000);
  const [deleting, setDeleting] = useState(false);
  const refusal = useRefusal('delete', `topic:${name}`);
  return html`<div class="head"><h1>${name}</h1><${Action} refusal=${refusal} class="danger" onClick=${() => setDeleting(true)}>Delete<//></div>
    <${TopicHistory} topic=${name} />
    <nav class="tabs" aria-label="Topic sections">${Object.entries(TABS).map(([key, title]) => html`<a key=${key} href=${link('topics', name, key)} aria-current=${key === tab ? 'page' : null}>${title}</a>`)}</nav>
    <${Loaded} of=${poll}>${(topic) => tab === 'partitions' ? html`<${Paged} rows=${topic.partitions} noun="partitions">${(page) => html`<${Partitions} partitions=${page} />`}<//>
        <${AddPartitions} topic=${name} partitions=${topic.partitions.length} done=${poll.refresh} />`
      : tab === 'settings' && topic.settings_hidden ? html`<p class="empty">To see the settings, you need this: <code>ottla acl grant NAME describe-configs topic:${name}</code></p>`
      : tab === 'settings' ? html`<${Settings} topic=${name} settings=${topic.settings} done=${poll.refresh} />`
      : tab === 'groups' ? html`<${Readers} topic=${topic} />`
      : html`<${Records} topic=${name} partitions=${topic.partitions.length} key=${name} query=${query} setQuery=${setQuery} />`}<//>
    ${deleting && html`<${Delete} topic=${name} close=${() => setDeleting(false)} />`}`;
}
