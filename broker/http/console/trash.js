import { Loaded, html, link, usePages } from './parts.js';
import { bytes, duration, whole } from './text.js';

const POLL_MS = 10000; // a listing asks all nodes for their files
const REASONS = { deleted: 'deleted topic', trimmed: 'trimmed records', retention: 'lowered retention' };
const date = (ms) => new Date(ms).toLocaleString([], { hour12: false });

export function Trash({ query, setQuery }) {
  const { match = '' } = query;
  const poll = usePages(`v1/trash?match=${encodeURIComponent(match)}`, POLL_MS);
  return html`<div class="head">
      <h1>Trash</h1>
      <a href=${link('topics')}>All topics</a>
    </div>
    <div class="tools">
      <label class="wide">
        Filter<input
          id="filter"
          type="search"
          value=${match}
          onInput=${(event) => setQuery({ match: event.target.value })}
        />
      </label>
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
                      <th>To undo</th>
                    </tr>
                  </thead>
                  <tbody>
                    ${items.map(
                      (row) =>
                        html`<tr class="row" key=${row.topic_id + row.reason}>
                          <td class="wrap">
                            ${row.topic}
                            <span class="soft">${REASONS[row.reason]} </span>
                            ${row.problem && html`<span class="bad">${row.problem}</span>`}
                          </td>
                          <td class="number">${whole(row.records)}</td>
                          <td class="number small">${bytes(row.bytes)}</td>
                          <td class="small">${date(row.time_ms)}</td>
                          <td class="small">${date(row.expires_ms)}</td>
                          <td class="wrap"><code>${row.undo}</code></td>
                        </tr>`,
                    )}
                  </tbody>
                </table>
                ${poll.footer('items')}`
        }`}
    <//>`;
}
