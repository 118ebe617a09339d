import { link } from './address.js';
import { send } from './api.js';
import { Check, Form, shell } from './form.js';
import { Filter, usePages } from './lists.js';
import { Field } from './parts.js';
import { html, useState } from './preact.js';
import { Loaded } from './reads.js';
import { bytes, duration, figure } from './text.js';

const POLL_MS = 10000; // a listing asks all nodes for their files
const REASONS = { deleted: 'deleted topic', trimmed: 'trimmed records', retention: 'lowered retention' };
const date = (ms) => new Date(ms).toLocaleString([], { hour12: false });

// Removed records come back as a new topic. Whether a deleted topic's name is free, only the node knows.
function Undelete({ row, close, done }) {
  const trimmed = row.reason !== 'deleted';
  const [name, setName] = useState(trimmed ? `${row.topic}-old` : row.topic);
  const [skip, setSkip] = useState(false);
  const renamed = name === row.topic ? null : name;
  const options = [renamed && `--as ${shell(name)}`, trimmed && '--trimmed', skip && '--skip-missing'].filter(Boolean);
  return html`<${Form}
    title=${`Undelete ${row.topic}?`}
    action="Undelete"
    close=${close}
    done=${done}
    command=${['ottla topic undelete', ...options, '--', row.topic_id].join(' ')}
    run=${() =>
      send('POST', `v1/trash/${encodeURIComponent(row.topic_id)}/undelete`, {
        name: renamed,
        trimmed,
        skip_missing: skip,
      })}
    result=${({ topic }) =>
      html`<p>The records are in <a class="inline" href=${link('topics', topic)}>${topic}</a>.</p>`}
  >
    <p>
      The ${trimmed ? 'removed ' : ''}records are copied from the trash into a topic. The copy goes on if you leave this
      page.
    </p>
    <${Field} name="Name of the topic" value=${name} set=${setName} required />
    ${
      row.problem &&
      html`<p class="note">${row.problem}</p>
        <${Check} name="Go on without the missing records" value=${skip} set=${setSkip} />`
    }
  <//>`;
}

export function Trash({ query, setQuery }) {
  const { match = '' } = query;
  const poll = usePages(`v1/trash?match=${encodeURIComponent(match)}`, POLL_MS);
  const [chosen, setChosen] = useState(null);
  return html`<div class="head">
      <h1>Trash</h1>
      <a href=${link('topics')}>All topics</a>
    </div>
    <div class="tools">
      <${Filter} query=${query} setQuery=${setQuery} />
    </div>
    <${Loaded} of=${poll}>
      ${({ items, retention_ms }) =>
        html` ${
          retention_ms
            ? html`<p class="soft">
                By default, records stay for ${duration(retention_ms / 1000)}, if the disks have room.
              </p>`
            : html`<p class="note">
                The trash is off. To turn it on: <code>ottla config set trash.retention.ms=1d</code>
              </p>`
        }
        ${
          items.length === 0
            ? html`<p class="empty">${match ? 'Nothing matches.' : 'The trash is empty.'}</p>`
            : html`<table>
                  <thead>
                    <tr>
                      <th>Topic</th>
                      <th class="number">Records</th>
                      <th class="number small">Size</th>
                      <th class="small">Since</th>
                      <th class="small">Until</th>
                      <td></td>
                    </tr>
                  </thead>
                  <tbody>
                    ${items.map(
                      (row) =>
                        html`<tr class="row" key=${row.topic_id + row.reason}>
                          <td class="wrap">
                            ${row.topic}
                            <span class="soft">${REASONS[row.reason]} </span>
                            ${
                              row.problem &&
                              html`<div class=${row.silent_nodes.length > 0 ? 'warn' : 'bad'}>${row.problem}</div>`
                            }
                          </td>
                          <td class="number">${figure(row, 'records')}</td>
                          <td class="number small">${figure(row, 'bytes', bytes)}</td>
                          <td class="small">${date(row.time_ms)}</td>
                          <td class="small">${date(row.expires_ms)}</td>
                          <td class="number">
                            <button
                              aria-label=${`Undelete ${row.topic}, ${REASONS[row.reason]}`}
                              onClick=${() => setChosen(row)}
                            >
                              Undelete
                            </button>
                          </td>
                        </tr>`,
                    )}
                  </tbody>
                </table>
                ${poll.footer('items')}`
        }`}
    <//>
    ${chosen && html`<${Undelete} row=${chosen} close=${() => setChosen(null)} done=${poll.refresh} />`}`;
}
