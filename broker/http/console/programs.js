// The components that the screens of connectors, streams applications and queues share.
import { Loaded, Paged, html, link, usePoll } from './parts.js';
import { whole } from './text.js';

export const Topics = ({ names, none = '–' }) =>
  names.length === 0
    ? html`<span class="soft">${none}</span>`
    : names.map((name, number) => html`${number > 0 && ', '}<a key=${name} href=${link('topics', name)}>${name}</a>`);

// Records that could not be handled, with a link to them.
export const Dead = ({ count, topic }) =>
  html`<div>
    <dt>Dead letters</dt>
    <dd class=${count ? 'warn' : ''}>${count ? html`<a href=${link('topics', topic)}>${whole(count)}</a>` : 'none'}</dd>
  </div>`;

const LISTED_MAX = 100;

function Letters({ owner }) {
  const poll = usePoll(`${owner}/dead-letters/records?limit=${LISTED_MAX}`, 0);
  const origin = (row) => (row.offset === null ? row.topic : `${row.topic}-${row.partition}@${row.offset}`);
  return html`<${Loaded} of=${poll}>
    ${({ dead_letters: rows }) =>
      html`<${Paged} rows=${rows} size=${10} noun=${rows.length === LISTED_MAX ? 'first dead letters' : 'dead letters'}>
        ${(page) =>
          html`<table class="words">
            <thead>
              <tr>
                <th>Dead letter</th>
                <th>Reason</th>
                <th class="number small">Attempts</th>
                <th class="small">Key</th>
                <th>Value</th>
              </tr>
            </thead>
            <tbody>
              ${page.map(
                (row) =>
                  html`<tr class="row">
                    <td class="mono wrap">${origin(row)}</td>
                    <td class="wrap">${row.reason}</td>
                    <td class="number small">${row.attempts ?? '–'}</td>
                    <td class="mono wrap small">${row.key}</td>
                    <td class="mono wrap">${row.value}</td>
                  </tr>`,
              )}
            </tbody>
          </table>`}
      <//>`}
  <//>`;
}

// The dead letters of the queue, application or connector at the path `owner`. They are read again if their count changes.
export const DeadLetters = ({ owner, count }) => count > 0 && html`<${Letters} key=${count} owner=${owner} />`;
