// Who writes and reads a topic, and the most frequent keys of a partition. The names of clients and keys are users' text.
import { Paged } from './lists.js';
import { Command, Dialog } from './parts.js';
import { html, useState } from './preact.js';
import { Loaded, useRead } from './reads.js';
import { byteRate, bytes, countRate, counted, duration, whole } from './text.js';

const PORTS = { kafka: 'Kafka', sdk: 'SDK', http: 'HTTP' };
const SUMS = { hidden: 'Clients of other users', unlisted: 'Clients beyond the limit' };

export const shortened = (name) => (name.length > 60 ? `${name.slice(0, 59)}…` : name);
export const clientName = (row) => SUMS[row.sum_of] ?? shortened(row.client || row.software || 'no client id');
export const userName = (row) => (row.user === 'ANONYMOUS' ? '' : row.user);
// A rate that is null is unknown. One that is undefined has not been loaded yet.
export const rateOf = (value, show = byteRate) => (value === null ? 'unknown' : show(value));
const dated = (ms) => new Date(ms).toLocaleString([], { dateStyle: 'medium', timeStyle: 'medium', hour12: false });

export const Missing = ({ what, unanswered, effect = '' }) =>
  unanswered.map(
    (each) =>
      html`<p class="note" key=${each.node}>
        The ${what} of n${each.node} are missing${effect && `, so ${effect}`}: ${each.problem}
      </p>`,
  );

function ClientTable({ title, rows, report, least }) {
  const writes = title === 'Producers';
  const seen = (row) =>
    report.now_ms - row.last_ms < 5000 ? 'now' : `${duration((report.now_ms - row.last_ms) / 1000)} ago`;
  if (rows.length === 0)
    return html`<h2>${title}</h2>
      <p class="soft none">
        ${
          least
            ? 'None is known to the nodes that respond.'
            : `No client has ${writes ? 'written to' : 'read'} this topic recently.`
        }
      </p>`;
  return html`<h2>${title}</h2>
    <${Paged} rows=${rows} size=${50} noun=${title.toLowerCase()}>
      ${(page) =>
        html`<table class="words clients" aria-label=${title}>
          <thead>
            <tr>
              <th>Client</th>
              <th class="small">User</th>
              <th class="small">Host</th>
              <th class="number small">${writes ? 'Records' : html`<span class="unseen">Records</span>`}</th>
              <th class="number">Bytes</th>
              <th class="number small">Total</th>
              <th class="number">Last seen</th>
            </tr>
          </thead>
          <tbody>
            ${page.map(
              (row) =>
                html`<tr
                  class="row"
                  key=${JSON.stringify([row.user, row.client, row.software, row.host, row.port, row.sum_of])}
                >
                  <td title=${row.client}>
                    <bdi>${clientName(row)} </bdi>${
                      !row.sum_of &&
                      html`<div class="soft">
                        <span class="narrow">${userName(row) && `${row.user} at `}${row.host},</span>
                        ${PORTS[row.port]}${row.client && row.software && html`, <bdi>${shortened(row.software)}</bdi>`}
                      </div>`
                    }
                  </td>
                  <td class=${`small ${userName(row) ? '' : 'soft'}`}>${row.sum_of ? '–' : userName(row) || 'none'}</td>
                  <td class="small mono">${row.host || '–'}</td>
                  <td class="number small">${writes && least + countRate(row.records_per_s)}</td>
                  <td class="number">${least}${byteRate(row.bytes_per_s)}</td>
                  <td class="number small">
                    ${least}${writes ? counted(row.records) : bytes(row.bytes)}
                    <div class="soft">since ${dated(row.first_ms)}</div>
                  </td>
                  <td class="number" title=${dated(row.last_ms)}>
                    ${seen(row)}${seen(row) !== 'now' && html`<div class="soft small">${dated(row.last_ms)}</div>`}
                  </td>
                </tr>`,
            )}
          </tbody>
        </table>`}
    <//>`;
}

export function TopicClients({ topic }) {
  const poll = useRead(`v1/topics/${encodeURIComponent(topic)}/clients`);
  return html`<${Loaded} of=${poll}>
    ${(report) => {
      const has = (sum) => [...report.producers, ...report.readers].some((row) => row.sum_of === sum);
      const least = report.unanswered.length > 0 ? '≥ ' : '';
      return html`<${Missing} what="clients" unanswered=${report.unanswered} effect="the figures are lower bounds" />
        ${
          has('unlisted') &&
          html`<p class="note">
            This topic has had more clients than a node lists. The others are summed in one row, which may include a
            part of a listed client's traffic.
          </p>`
        }
        <${ClientTable} title="Producers" rows=${report.producers} report=${report} least=${least} />
        <${ClientTable} title="Readers" rows=${report.readers} report=${report} least=${least} />
        ${
          has('hidden') &&
          html`<p class="soft">
            To see the clients of other users, you need this: <code>ottla acl grant NAME alter topic:${topic}</code>
          </p>`
        }
        <p class="soft">
          Rates are averages of ${report.window_s} s. Clients stay listed for 7 days, or until their node
          restarts.${report.since_ms !== null && ` The last start of a node was on ${dated(report.since_ms)}.`}
        </p>`;
    }}
  <//>`;
}

const LIMITS = {
  bytes: ' The sample was limited by its size.',
  time: ' The sample was limited by the time that it took.',
};

function Key({ row }) {
  if (row.format === 'none') return html`<span class="soft">no key</span>`;
  const about =
    row.format === 'hex' ? 'hex' : row.format === 'schema' ? `schema ${row.schema_id}` : row.key === '' && 'empty';
  return html`<bdi class="mono">${row.key}${row.is_cut && '…'}</bdi>
    ${about && html`<span class="soft">${about}</span>`}`;
}

function Sample({ topic, partition }) {
  const poll = useRead(`v1/topics/${encodeURIComponent(topic)}/partitions/${partition}/frequent-keys`, 0);
  return html`<${Loaded} of=${poll}>
    ${(sample) =>
      sample.records === 0
        ? html`<p class="empty">
            ${
              sample.limited_by
                ? 'The newest offsets of this partition have no records.'
                : 'This partition has no records.'
            }
          </p>`
        : html` <p>
              ${sample.limited_by ? `The newest ${counted(sample.records)}` : `All ${counted(sample.records)}`}, with
              ${counted(sample.distinct, 'distinct key')}: offsets ${whole(sample.first_offset)} to
              ${whole(sample.last_offset)}, from ${dated(sample.first_ms)} to
              ${dated(sample.last_ms)}.${LIMITS[sample.limited_by]}
            </p>
            <table class="words">
              <thead>
                <tr>
                  <th>Key</th>
                  <th class="number">Records</th>
                  <th class="number">Share</th>
                  <th class="number small">Bytes</th>
                </tr>
              </thead>
              <tbody>
                ${sample.keys.map(
                  (row) =>
                    html`<tr class="row">
                      <td><${Key} row=${row} /></td>
                      <td class="number">${whole(row.records)}</td>
                      <td class="number">${((100 * row.records) / sample.records).toFixed(1)} %</td>
                      <td class="number small">${bytes(row.bytes)}</td>
                    </tr>`,
                )}
              </tbody>
            </table>`}
  <//>`;
}

export function FrequentKeys({ topic, partition, close }) {
  const [number, setNumber] = useState(0);
  return html`<${Dialog} title=${`Frequent keys of ${topic}-${partition}`} close=${close}>
    <menu class="first">
      <button onClick=${() => setNumber(number + 1)}>Sample again</button> <button onClick=${close}>Close</button>
    </menu>
    <${Sample} key=${number} topic=${topic} partition=${partition} />
    <${Command}> ottla topic show ${topic} --keys ${partition} <//>
  <//>`;
}

export const KeysButton = ({ topic, partition, open }) =>
  html`<button onClick=${open} aria-label=${`Keys of ${topic}-${partition}`}>Keys</button>`;
