import { Action, Command, Confirm, Dialog, Loaded, Paged, Problem, Stat, go, html, link, useMetrics, usePoll, useRefusal, useState } from './parts.js';
import { Records } from './records.js';
import { get, send } from './api.js';
import { byteRate, bytes, countRate, rate, whole } from './text.js';

const TABS = { records: 'Records', partitions: 'Partitions', groups: 'Groups', settings: 'Settings' };
const Warnings = ({ of }) => of.warnings.map((line) => html`<p key=${line}>${line}</p>`);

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

function Change({ topic, setting, close, done }) {
  const [value, setValue] = useState(setting.value);
  const [error, setError] = useState(null);
  const [losses, setLosses] = useState(null);
  const path = `v1/topics/${encodeURIComponent(topic)}`;
  const change = async (next) => { await send('PATCH', `${path}/configs`, { configs: { [setting.name]: next } }); done(); };
  const apply = async (next) => {
    try {
      const found = await get(`${path}/losses?${new URLSearchParams({ setting: setting.name, ...(next !== null && { value: next }) })}`);
      if (found.warnings.length) setLosses({ ...found, next }); else { await change(next); close(); }
    } catch (failed) { setError(failed); }
  };
  if (losses) {
    return html`<${Confirm} title=${`Change ${setting.name}?`} name=${topic} action="Change the setting" command=${`ottla topic set ${topic} ${setting.name}=${losses.next ?? ''}`}
      clusterId=${losses.cluster_id} close=${close} run=${() => change(losses.next)}><${Warnings} of=${losses} /><//>`;
  }
  return html`<${Dialog} title=${setting.name} close=${close}><form onSubmit=${(event) => { event.preventDefault(); apply(value); }}>
    <p class="soft">${setting.doc}</p><${Problem} error=${error} />
    <label>Value<input value=${value} onInput=${(event) => setValue(event.target.value)} autocomplete="off" /></label>
    <${Command}>ottla topic set ${topic} ${setting.name}=${value}<//>
    <menu>${setting.source === 'topic' && html`<button type="button" onClick=${() => apply(null)}>Reset to default</button>`}
    <button type="button" onClick=${close}>Cancel</button><button class="main">Apply</button></menu></form><//>`;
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

function Settings({ topic, settings, done }) {
  const [all, setAll] = useState(false);
  const refusal = useRefusal('alter-configs', `topic:${topic}`);
  const [changing, setChanging] = useState(null);
  const shown = all ? settings : settings.filter((each) => each.source !== 'default' || ['retention.ms', 'min.insync.replicas', 'max.message.bytes', 'cleanup.policy'].includes(each.name));
  return html`<table><thead><tr><th>Setting</th><th>Value</th><th class="small">Source</th><td></td></tr></thead><tbody>${shown.map((each) => html`<tr class="row" key=${each.name}>
      <td class="wrap setting" title=${each.doc}>${each.name}</td><td class="mono wrap">${each.value || html`<span class="soft">empty</span>`}</td><td class="soft small">${each.source === 'default' ? 'default' : `this ${each.source}`}</td>
      <td class="number"><${Action} refusal=${refusal} onClick=${() => setChanging(each)} aria-label=${`Change ${each.name}`}>Change<//></td></tr>`)}</tbody></table>
    <p><button onClick=${() => setAll(!all)}>${all ? 'Show fewer' : `Show all ${settings.length}`}</button></p>
    ${changing && html`<${Change} topic=${topic} setting=${changing} close=${() => setChanging(null)} done=${done} />`}`;
}

// The traffic of the topic's clients. Without any in 15 minutes there is nothing to show.
function Traffic({ topic }) {
  const before = useMetrics(`&topic=${encodeURIComponent(topic)}`);
  const mean = (points) => { const known = points.slice(-3).map((point) => point.value).filter((value) => value !== null); return known.length ? known.reduce((sum, value) => sum + value, 0) / known.length : null; };
  return before.bytes_in && html`<dl class="facts three"><${Stat} name="Bytes in" value=${rate(mean(before.bytes_in), bytes)} series=${before.bytes_in} show=${byteRate} />
    <${Stat} name="Records in" value=${rate(mean(before.records_in))} series=${before.records_in} show=${countRate} /><${Stat} name="Bytes out" value=${rate(mean(before.bytes_out), bytes)} series=${before.bytes_out} show=${byteRate} /></dl>`;
}

export function Topic({ name, tab = 'records', query, setQuery }) {
  const poll = usePoll(`v1/topics/${encodeURIComponent(name)}`, tab === 'records' ? 10000 : 2000);
  const [deleting, setDeleting] = useState(false);
  const refusal = useRefusal('delete', `topic:${name}`);
  return html`<div class="head"><h1>${name}</h1><${Action} refusal=${refusal} class="danger" onClick=${() => setDeleting(true)}>Delete<//></div>
    <${Traffic} topic=${name} />
    <nav class="tabs" aria-label="Topic sections">${Object.entries(TABS).map(([key, title]) => html`<a key=${key} href=${link('topics', name, key)} aria-current=${key === tab ? 'page' : null}>${title}</a>`)}</nav>
    <${Loaded} of=${poll}>${(topic) => tab === 'partitions' ? html`<${Paged} rows=${topic.partitions} noun="partitions">${(page) => html`<${Partitions} partitions=${page} />`}<//>`
      : tab === 'settings' && topic.settings_hidden ? html`<p class="empty">To see the settings, you need this: <code>ottla acl grant NAME describe-configs topic:${name}</code></p>`
      : tab === 'settings' ? html`<${Settings} topic=${name} settings=${topic.settings} done=${poll.refresh} />`
      : tab === 'groups' ? (topic.groups.length === 0 ? html`<p class="empty">No group reads this topic.</p>`
        : html`<${Paged} rows=${topic.groups} noun="groups">${(page) => html`<table><tbody>${page.map((each) => html`<tr class="row" key=${each.group}><td><a href=${link('groups', each.group)}>${each.group}</a></td><td class="number">lag ${whole(each.lag)}</td></tr>`)}</tbody></table>`}<//>`)
      : html`<${Records} topic=${name} partitions=${topic.partitions.length} key=${name} query=${query} setQuery=${setQuery} />`}<//>
    ${deleting && html`<${Delete} topic=${name} close=${() => setDeleting(false)} />`}`;
}
