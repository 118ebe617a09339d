import { go, link } from './address.js';
import { send } from './api.js';
import { Flow } from './flow.js';
import { Form } from './form.js';
import { TopicHistory } from './history.js';
import { Paged, Sort } from './lists.js';
import { Action } from './parts.js';
import { html, useState } from './preact.js';
import { GroupTable, MissingGroups } from './readers.js';
import { Loaded, SLOW_POLL_MS, useRead, useRefusal } from './reads.js';
import { Produce } from './record_form.js';
import { Records } from './records.js';
import { bytes, countRate, figure, whole } from './text.js';
import { AddPartitions, Settings, Warnings } from './topic_settings.js';
import { FrequentKeys, KeysButton, Missing, TopicClients, rateOf } from './traffic.js';

// Only this screen needs these styles, so the first one loads without them.
const loadStyles = (file) =>
  new Promise((onload, onerror) => {
    document.head.append(
      Object.assign(document.createElement('link'), {
        rel: 'stylesheet',
        href: import.meta.resolve(file),
        onload,
        onerror,
      }),
    );
  });
await Promise.all(['./records.css', './flow.css'].map(loadStyles));

const TABS = {
  records: 'Records',
  charts: 'Charts',
  flow: 'Flow',
  clients: 'Clients',
  partitions: 'Partitions',
  groups: 'Groups',
  settings: 'Settings',
};

const ORDERS = {
  partition: (row) => row.partition,
  records_in: (row) => row.records_in_per_s,
  bytes_in: (row) => row.bytes_in_per_s,
  bytes_out: (row) => row.bytes_out_per_s,
};

function PartitionTable({ topic, partitions, by, showKeys }) {
  const tiered = partitions.some((row) => row.remote);
  return html`<table class="partitions">
    <thead>
      <tr>
        <${Sort} by=${by} name="partition" number>Partition<//>
        <th>Leader</th>
        <th class="small">Replicas</th>
        <th class="number">Records</th>
        <th class="number small">Start offset</th>
        <th class="number small">End offset</th>
        <th class="number small">${tiered ? 'Local size' : 'Size'}</th>
        ${
          tiered &&
          html`<th class="number small">Remote size</th>
            <th class="number small">Not uploaded</th>`
        }
        <${Sort} by=${by} name="records_in" number small>Records in <//>
        <${Sort} by=${by} name="bytes_in" number>Bytes in <//>
        <${Sort} by=${by} name="bytes_out" number small>Bytes out<//>
        <td></td>
      </tr>
    </thead>
    <tbody>
      ${partitions.map(
        (row) =>
          html`<tr class="row" key=${row.partition}>
            <td class="number">${row.partition}</td>
            <td class=${row.leader === null ? 'bad' : ''}>
              ${
                row.leader === null
                  ? 'none'
                  : html`<a class="inline" href=${link('nodes', row.leader)}>n${row.leader}</a>`
              }
              ${
                row.isr.length < row.replicas.length &&
                html`<span class="narrow warn">${row.isr.length} of ${row.replicas.length} in sync</span>`
              }
            </td>
            <td class="small">
              ${row.replicas.map(
                (node) =>
                  html`<span key=${node} class=${row.isr.includes(node) ? '' : 'warn'}>
                      n${node}${
                        row.adding.includes(node)
                          ? ' adding'
                          : row.removing.includes(node)
                            ? ' removing'
                            : !row.isr.includes(node) && ' out of sync'
                      } </span
                    >${' '}`,
              )}${
                row.move && html`<span class="soft">(automatic move: ${row.move})</span>${' '}`
              }${row.pinned && html`<span class="soft">(pinned)</span>`}
            </td>
            <td class="number">${figure(row, 'records')}</td>
            <td class="number small">${row.start ?? 'unknown'}</td>
            <td class="number small">${row.end ?? 'unknown'}</td>
            <td class="number small">${bytes(row.bytes)}</td>
            ${
              tiered &&
              html`<td class="number small">${bytes(row.remote?.bytes ?? null)}</td>
                <td class="number small">
                  ${whole(row.remote && row.end !== null ? Math.max(0, row.end - row.remote.end) : null)}
                </td>`
            }
            <td class="number small">${rateOf(row.records_in_per_s, countRate)}</td>
            <td class="number">${rateOf(row.bytes_in_per_s)}</td>
            <td class="number small">${rateOf(row.bytes_out_per_s)}</td>
            <td class="number">
              <${KeysButton} topic=${topic} partition=${row.partition} open=${() => showKeys(row.partition)} />
            </td>
          </tr>`,
      )}
    </tbody>
  </table>`;
}

const UNKNOWN_RATES = { records_in_per_s: null, bytes_in_per_s: null, bytes_out_per_s: null };

function Partitions({ topic, partitions, query, setQuery }) {
  const traffic = useRead(`v1/topics/${encodeURIComponent(topic)}/traffic`);
  const sort = query.sort || 'partition';
  const [value, sign] = [ORDERS[sort.replace('-', '')] || ORDERS.partition, sort.startsWith('-') ? -1 : 1];
  const rows = partitions
    .map((row) => ({ ...(traffic.error ? UNKNOWN_RATES : traffic.data?.partitions[row.partition]), ...row }))
    .sort((one, other) => sign * ((value(one) ?? -1) - (value(other) ?? -1)));
  const showKeys = (partition) => setQuery({ ...query, keys: partition === null ? '' : String(partition) });
  return html`${traffic.error && html`<p class="note">The rates are unknown: ${traffic.error.message}</p>`}<${Missing}
      what="rates"
      unanswered=${traffic.data?.unanswered ?? []}
    />
    <${Paged} rows=${rows} noun="partitions">
      ${(page) =>
        html`<${PartitionTable}
          topic=${topic}
          partitions=${page}
          by=${[sort, (name) => setQuery({ ...query, sort: name })]}
          showKeys=${showKeys}
        />`}
    <//>
    ${
      /^\d+$/.test(query.keys) &&
      html`<${FrequentKeys} topic=${topic} partition=${query.keys} close=${() => showKeys(null)} />`
    }`;
}

// A refusal, as of a protected topic, takes the place of the question. A node that cannot count does not prevent it.
function Delete({ topic, close }) {
  const path = `v1/topics/${encodeURIComponent(topic)}`;
  const losses = useRead(`${path}/losses`, 0);
  const isUnknown = Boolean(losses.error) && !losses.error.isRefusal;
  const isReady = isUnknown || losses.status === 'current';
  return html`<${Form}
    title=${`Delete ${topic}?`}
    confirm=${isReady ? topic : undefined}
    disabled=${!isReady}
    action="Delete the topic"
    danger
    command=${`ottla topic rm ${topic}`}
    close=${close}
    run=${() => send('DELETE', path)}
    leave=${() => go('topics')}
  >
    <${Loaded} of=${losses}>${(found) => html`<${Warnings} of=${found} />`}<//>
    ${isUnknown && html`<p>How many records would go, and who has not read them, is unknown.</p>`}
  <//>`;
}

// The groups of `topic`, a response of v1/topics/NAME.
function Readers({ topic }) {
  return html`${!topic.has_all_groups && html`<${MissingGroups} />`}
  ${
    topic.groups.length > 0
      ? html`<${Paged} rows=${topic.groups} noun="groups">${(page) => html`<${GroupTable} rows=${page} />`}<//>`
      : topic.has_all_groups && html`<p class="empty">No group reads this topic.</p>`
  }`;
}

function Tab({ tab, topic, done, produce, ...view }) {
  const { topic: name, partitions } = topic;
  if (tab === 'groups') return html`<${Readers} topic=${topic} />`;
  if (tab === 'partitions')
    return html`<${Partitions} topic=${name} partitions=${partitions} ...${view} />
      <${AddPartitions} topic=${name} partitions=${partitions.length} done=${done} />`;
  if (tab !== 'settings')
    return html`<${Records} topic=${name} partitions=${partitions.length} produce=${produce} ...${view} />`;
  if (topic.settings_hidden)
    return html`<p class="soft">
      To see the settings, you need this: <code>ottla acl grant NAME describe-configs topic:${name}</code>
    </p>`;
  return html`<${Settings} topic=${name} settings=${topic.settings} done=${done} />`;
}

// These tabs do not wait for the topic's description.
const INDEPENDENT = { charts: TopicHistory, flow: Flow, clients: TopicClients };

export function Topic({ name, tab = 'records', query, setQuery }) {
  const poll = useRead(
    `v1/topics/${encodeURIComponent(name)}`,
    ['partitions', 'groups', 'settings'].includes(tab) ? undefined : SLOW_POLL_MS,
  );
  const [deleting, setDeleting] = useState(false);
  const [producing, setProducing] = useState(null); // here, so that the form keeps its text if the topic disappears
  const refusal = useRefusal('delete', `topic:${name}`);
  const topic = poll.data;
  return html`<div class="head topic">
      <h1>${name}</h1>
      <nav class="tabs" aria-label="Topic sections">
        ${Object.entries(TABS).map(
          ([key, title]) =>
            html`<a key=${key} href=${link('topics', name, key)} aria-current=${key === tab ? 'page' : null}>
              ${title}
            </a>`,
        )}
      </nav>
      ${topic && html`<${Action} refusal=${refusal} class="danger" onClick=${() => setDeleting(true)}>Delete<//>`}
    </div>
    ${topic?.owner && html`<p class="soft owner">This is the ${topic.role} topic of ${topic.owner}.</p>`}
    ${
      Object.hasOwn(INDEPENDENT, tab)
        ? html`<${INDEPENDENT[tab]} topic=${name} />`
        : html`<${Loaded} of=${poll}>
            ${() =>
              html`<${Tab}
                tab=${tab}
                topic=${topic}
                done=${poll.refresh}
                produce=${setProducing}
                query=${query}
                setQuery=${setQuery}
              />`}
          <//>`
    }
    ${producing && html`<${Produce} ...${producing} topic=${name} close=${() => setProducing(null)} />`}
    ${deleting && html`<${Delete} topic=${name} close=${() => setDeleting(false)} />`}`;
}
