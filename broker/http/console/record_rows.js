// The table of records. Of a long list, only the visible rows are rendered.
import { html, useEffect, useRef, useState } from './parts.js';
import { date, schemaName, shown, time } from './text.js';

const ROW = 32;
const BEYOND = 8;

// A phone has no room for this year's number, or for milliseconds.
function When({ ms }) {
  if (Number.isNaN(new Date(ms).getTime())) return ms;
  const [, year, day] = /^(.*-)(\d+-\d+)$/.exec(date(ms));
  const [seconds, fraction] = time(ms).split(/(?=\.\d+$)/);
  return html`<span class=${date(Date.now()).startsWith(year) ? 'small' : ''}>${year}</span>${day} ${seconds}<span
      class="small"
    >
      ${fraction}
    </span>`;
}

// A key or value that the topic's consumers cannot decode must not look like the others.
const Fault = ({ schema }) =>
  (schema === null || schema?.error) &&
  html`<span class=${schema?.guid ? 'soft' : 'bad'}>
      ${schema?.guid ? 'schema in a header' : schema ? 'undecodable' : 'no schema'} </span
    >${' '}`;

export function RecordRows({ records, selected, open }) {
  const table = useRef(null);
  const [first, setFirst] = useState(0);
  const row = useRef(ROW);
  useEffect(() => {
    const measure = () => {
      row.current = table.current.querySelector('tr.row')?.offsetHeight || ROW;
      const above = -table.current.getBoundingClientRect().top / row.current;
      setFirst(Math.max(0, Math.floor(above / BEYOND - 1) * BEYOND));
    };
    addEventListener('scroll', measure, { passive: true });
    addEventListener('resize', measure);
    return () => {
      removeEventListener('scroll', measure);
      removeEventListener('resize', measure);
    };
  }, []);
  useEffect(() => {
    if (selected < 0) return;
    const top = table.current.getBoundingClientRect().top + (selected + 1) * row.current;
    if (top < 0 || top > innerHeight - 3 * row.current) scrollBy(0, top - innerHeight / 2);
  }, [selected]);
  const begin = Math.min(first, Math.max(0, records.length - BEYOND));
  const end = Math.min(records.length, begin + Math.ceil(innerHeight / row.current) + 2 * BEYOND);
  const hasSchemas = records.some((record) => record.value_schema?.id);
  const gap = (count) =>
    count > 0 &&
    html`<tr aria-hidden="true" key=${`gap ${count === begin}`}>
      <td colspan=${hasSchemas ? 6 : 5} style=${{ height: `${count * row.current}px` }}></td>
    </tr>`;
  return html`<table class="records" ref=${table} aria-rowcount=${records.length + 1}>
    <thead>
      <tr>
        <th>Time</th>
        <th class="number small">Partition</th>
        <th class="number small">Offset</th>
        ${hasSchemas && html`<th class="small">Schema</th>`}
        <th>Key</th>
        <th>Value</th>
      </tr>
    </thead>
    <tbody>
      ${gap(begin)}${records.slice(begin, end).map(
        (record, at) =>
          html`<tr
            class="row"
            key=${`${record.partition}-${record.offset}`}
            aria-rowindex=${begin + at + 2}
            aria-selected=${begin + at === selected}
          >
            <td class="mono">
              <button class="plain" onClick=${() => open(record)} title=${new Date(record.timestamp).toJSON()}>
                <${When} ms=${record.timestamp} />
              </button>
            </td>
            <td class="number small">${record.partition}</td>
            <td class="number small">${record.offset}</td>
            ${
              hasSchemas &&
              html`<td class="small soft mono" title=${record.value_schema?.id && schemaName(record.value_schema)}>
                ${record.value_schema?.id && `id ${record.value_schema.id}`}
              </td>`
            }
            <td class="mono key"><${Fault} schema=${record.key_schema} />${(shown(record.key) ?? '–').slice(0, 40)}</td>
            <td class="data">
              <${Fault} schema=${record.value_schema} />${(shown(record.value) ?? 'tombstone').slice(0, 300)}
            </td>
          </tr>`,
      )}${gap(records.length - end)}
    </tbody>
  </table>`;
}
