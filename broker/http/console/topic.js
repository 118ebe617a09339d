import { Action, Confirm, Loaded, Paged, Sort, go, html, link, usePoll, useRefusal, useState } from './parts.js';
import { Readers } from './readers.js';
import { Records } from './records.js';
import { Flow } from './flow.js';
import { TopicHistory } from './history.js';
import { AddPartitions, Settings, Warnings } from './topic_settings.js';
import { FrequentKeys, KeysButton, Missing, TopicClients, rateOf } from './traffic.js';
import { send } from './api.js';
import { bytes, countRate, whole } from './text.js';

const TABS = {
  records: 'Records',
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
            <td class="number">${whole(row.end === null ? null : row.end - row.start)}</td>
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
  const traffic = usePoll(`v1/topics/${encodeURIComponent(topic)}/traffic`);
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
  const losses = usePoll(`${path}/losses`, 0);
  const unknown = losses.error?.status >= 500;
  return html`<${Confirm}
    title=${`Delete ${topic}?`}
    name=${topic}
    action="Delete the topic"
    command=${`ottla topic rm ${topic}`}
    close=${close}
    clusterId=${losses.data?.cluster_id}
    ready=${unknown || (losses.data !== null && !losses.error)}
    run=${async () => {
      await send('DELETE', path);
      go('topics');
    }}
  >
    <${Loaded} of=${losses}>${(found) => html`<${Warnings} of=${found} />`} <//
    >${unknown && html`<p>How many records would go, and who has not read them, is unknown.</p>`}
  <//>`;
}

export function Topic({ name, tab = 'records', query, setQuery }) {
  const poll = usePoll(
    `v1/topics/${encodeURIComponent(name)}`,
    ['records', 'flow', 'clients'].includes(tab) ? 10000 : 2000,
  );
  const [deleting, setDeleting] = useState(false);
  const refusal = useRefusal('delete', `topic:${name}`);
  return html`<div class="head">
      <h1>${name}</h1>
      <${Action} refusal=${refusal} class="danger" onClick=${() => setDeleting(true)}>Delete<//>
    </div>
    ${poll.data?.owner && html`<p class="soft">This is the ${poll.data.role} topic of ${poll.data.owner}.</p>`}
    <${TopicHistory} topic=${name} />
    <nav class="tabs" aria-label="Topic sections">
      ${Object.entries(TABS).map(
        ([key, title]) =>
          html`<a key=${key} href=${link('topics', name, key)} aria-current=${key === tab ? 'page' : null}>
            ${title}
          </a>`,
      )}
    </nav>
    ${
      tab === 'flow'
        ? html`<${Flow} topic=${name} />`
        : tab === 'clients'
          ? html`<${TopicClients} topic=${name} />`
          : html`<${Loaded} of=${poll}>
              ${(topic) =>
                tab === 'partitions'
                  ? html`<${Partitions}
                        topic=${name}
                        partitions=${topic.partitions}
                        query=${query}
                        setQuery=${setQuery}
                      />
                      <${AddPartitions} topic=${name} partitions=${topic.partitions.length} done=${poll.refresh} />`
                  : tab === 'settings' && topic.settings_hidden
                    ? html`<p class="empty">
                        To see the settings, you need this:
                        <code>ottla acl grant NAME describe-configs topic:${name}</code>
                      </p>`
                    : tab === 'settings'
                      ? html`<${Settings} topic=${name} settings=${topic.settings} done=${poll.refresh} />`
                      : tab === 'groups'
                        ? html`<${Readers} topic=${topic} />`
                        : html`<${Records}
                            topic=${name}
                            partitions=${topic.partitions.length}
                            key=${name}
                            query=${query}
                            setQuery=${setQuery}
                          />`}
            <//>`
    }
    ${deleting && html`<${Delete} topic=${name} close=${() => setDeleting(false)} />`}`;
}
