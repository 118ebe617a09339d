// The components that the screens of connectors, streams applications and queues share.
import { link } from './address.js';
import { Paged } from './lists.js';
import { html, useEffect } from './preact.js';
import { Loaded, SLOW_POLL_MS, useRead } from './reads.js';
import { figure } from './text.js';

export const Topics = ({ names, none = '–' }) =>
  names.length === 0
    ? html`<span class="soft none">${none}</span>`
    : names.map((name, number) => html`${number > 0 && ', '}<a key=${name} href=${link('topics', name)}>${name}</a>`);

// The number of records that could not be handled, with a link to them. It is the figure `name` of the response `of`.
export function Dead({ of, name = 'dead_letters', topic }) {
  const text = figure(of, name);
  const shown =
    topic === null
      ? 'not kept'
      : of[name]
        ? html`<a href=${link('topics', topic)}>${text}</a>`
        : text === '0'
          ? html`<span class="none">none</span>`
          : text;
  return html`<div>
    <dt>Dead letters</dt>
    <dd class=${of[name] ? 'warn' : ''}>${shown}</dd>
  </div>`;
}

const LISTED_MAX = 100;

export const originOf = (row) => (row.offset === null ? row.topic : `${row.topic}-${row.partition}@${row.offset}`);

function Letter({ row, choice }) {
  return html`<tr class="row">
    ${
      choice &&
      html`<td class="choice">
        ${
          row.offset !== null &&
          html`<input
            type="checkbox"
            aria-label=${`Choose ${originOf(row)}`}
            checked=${choice.has(row)}
            onChange=${() => choice.toggle(row)}
          />`
        }
      </td>`
    }
    <td class="mono wrap">${originOf(row)}</td>
    <td class="wrap">${row.reason}</td>
    <td class="number small">${row.attempts ?? '–'}</td>
    <td class="mono wrap small">${row.key}</td>
    <td class="mono wrap">${row.value}</td>
  </tr>`;
}

// The dead letters of the queue, application or connector at the path `owner`. A change of `count` or `newest` reads
// them again at once. With a `choice`, which has the functions `has` and `toggle`, the user can choose some.
export function DeadLetters({ owner, count, newest, choice }) {
  const read = useRead(count > 0 && `${owner}/dead-letters/records?limit=${LISTED_MAX}`, SLOW_POLL_MS);
  useEffect(() => {
    if (read.status !== 'loading') read.refresh();
  }, [count, newest]);
  const table = (page) =>
    html`<table class="words">
      <thead>
        <tr>
          ${choice && html`<td></td>`}
          <th>Dead letter</th>
          <th>Reason</th>
          <th class="number small">Attempts</th>
          <th class="small">Key</th>
          <th>Value</th>
        </tr>
      </thead>
      <tbody>
        ${page.map((row) => html`<${Letter} row=${row} choice=${choice} />`)}
      </tbody>
    </table>`;
  return (
    count > 0 &&
    html`<${Loaded} of=${read}>
      ${({ dead_letters: rows }) =>
        html`<${Paged}
          rows=${rows}
          size=${10}
          noun=${rows.length === LISTED_MAX ? 'first dead letters' : 'dead letters'}
        >
          ${table}
        <//>`}
    <//>`
  );
}
