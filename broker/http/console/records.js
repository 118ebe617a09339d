// The tab of a topic's records: the query, the list, and one record beside it.
import { moment } from './chart.js';
import { Download } from './download.js';
import { Action, Field } from './parts.js';
import { html, useEffect, useState } from './preact.js';
import { Loaded, useRefusal } from './reads.js';
import { RecordDetail } from './record_detail.js';
import { Omissions } from './record_notes.js';
import { MANY, idOf, queryOf, useRecords } from './record_query.js';
import { RecordRows } from './record_rows.js';
import { clock, counted, whole } from './text.js';

const SHOW = [
  ['', 'newest 50'],
  ['500', 'newest 500'],
  ['1000', 'newest 1,000'],
  ['10000', 'newest 10,000'],
  ['start', 'oldest first'],
];
const FIND_HELP =
  'Text, key=1042, .state=paid, .total>100, .state!=open or header:trace=00-4b. A record must match all terms.';
const RANGE_HELP = 'An offset, a time before now such as -30m, or a local time such as 2026-12-24 08:00';
// A node reads at most 8 KB of a request's first line.
const CURSOR_MAX = 7500;

// The node's form of a typed position. A local time gets its zone, so that a link means the same to everybody.
function positionOf(typed) {
  const text = typed.trim();
  if (/^-\d+[a-z]/.test(text)) return `@${text}`;
  const [, day, time = '00:00'] = /^(\d{4}-\d\d-\d\d)(?:[ T](.+))?$/.exec(text) ?? [];
  // Date turns 30 February into 2 March.
  const utc = day && new Date(day).toJSON()?.startsWith(day) && new Date(`${day}T${time}`).toJSON();
  return utc ? `@${utc}` : text;
}

// What is typed stays in the form until it is sent, or until the address changes.
function QueryBar({ query, asked, partitions, change, rerun, children }) {
  const [typed, setTyped] = useState({});
  useEffect(() => setTyped({}), [query.find, query.from, query.to]);
  const { find = '', from = '', to = '' } = { ...query, ...typed };
  const apply = (more) => {
    change({ find, from: positionOf(from), to: positionOf(to), record: '', ...more });
    setTyped({});
  };
  const submit = (event) => {
    event.preventDefault();
    apply();
    rerun();
  };
  const type = (name) => (value) =>
    name === 'find' && value === '' && query.find
      ? apply({ find: '' })
      : setTyped((last) => ({ ...last, [name]: value }));
  const isFixed = asked.isSearch || asked.from !== '';
  const numbers = Array.from(
    { length: partitions },
    (_, number) => html`<option key=${number} value=${number}>${number}</option>`,
  );
  return html`<form class="query" role="search" onSubmit=${submit}>
    <${Field}
      name="Find"
      id="filter"
      type="search"
      value=${find}
      set=${type('find')}
      title=${FIND_HELP}
      placeholder="text, key=1042 or .total>100"
    />
    <${Field}
      name="From"
      value=${from}
      set=${type('from')}
      title=${RANGE_HELP}
      placeholder="start"
      size=${Math.max(8, from.length)}
    />
    <${Field}
      name="To"
      value=${to}
      set=${type('to')}
      title=${RANGE_HELP}
      placeholder="now"
      size=${Math.max(8, to.length)}
    />
    <label>
      Partition<select value=${asked.partition} onChange=${(event) => apply({ partition: event.target.value })}>
        <option value="">all</option>
        ${numbers}
      </select>
    </label>
    ${
      !isFixed &&
      html`<select
        aria-label="Show"
        value=${query.show ?? ''}
        onChange=${(event) => apply({ show: event.target.value })}
      >
        ${SHOW.map(([key, text]) => html`<option key=${key} value=${key}>${text}</option>`)}
      </select>`
    }
    <button>${Object.keys(typed).length > 0 ? 'Search' : 'Refresh'}</button> ${children}
  </form>`;
}

function summaryOf({ data: list, at }, asked) {
  const searched = list.byIndex ? 'with the key index' : `in ${counted(list.searched)}`;
  const back = list.backTo === null || list.next === null ? '' : `, back to ${moment(list.backTo)}`;
  const found = asked.isSearch
    ? `${whole(list.records.length)} found ${searched}${back}.`
    : `${counted(list.records.length)}.`;
  const dropped = list.dropped > 0 ? ` ${whole(list.dropped)} older ones were left out.` : '';
  return `${found}${dropped} ${asked.follows ? 'New ones are added.' : `Read at ${clock(at)}.`}`;
}

function More({ read, asked }) {
  const next = read.data?.next;
  if (read.busy && asked.isSearch)
    return html`<span>Searching ...</span> ${read.data && html`<button onClick=${read.stop}>Stop</button>`}`;
  if (!next) return null;
  if (asked.isSearch)
    return html`<button onClick=${() => read.more()}>Search older records</button>
      <button onClick=${() => read.more(MANY)}>Search for ${whole(MANY)} more</button>`;
  if (next.length > CURSOR_MAX)
    return 'There are more. This topic has too many partitions for further pages: choose one partition.';
  return html`<button disabled=${read.busy} onClick=${() => read.more()}>
    ${asked.newestFirst ? 'Show older records' : 'Show later records'}
  </button>`;
}

// Why a current list is empty.
function nothingIn(list, asked) {
  if (list.unavailable.length > 0)
    return `The other partitions have no ${asked.isSearch ? 'match' : 'records to show'}.`;
  if (list.next !== null) return 'Nothing was found so far.';
  if (asked.follows && !list.live) return 'Only the records that arrive from now on are shown.';
  if (asked.find) return 'No match was found.';
  return asked.from || asked.to ? 'No records in this range.' : 'No records yet.';
}

// `actions` has a function for each key that does something now.
function useShortcuts(actions) {
  useEffect(() => {
    const press = (event) => {
      if (
        event.target.closest('input, textarea, select, dialog') ||
        event.ctrlKey ||
        event.metaKey ||
        event.altKey ||
        !actions[event.key]
      )
        return;
      event.preventDefault();
      actions[event.key]();
    };
    addEventListener('keydown', press);
    return () => removeEventListener('keydown', press);
  });
}

// `produce` opens the form that writes a record.
export function Records({ topic, partitions, produce, query, setQuery }) {
  const ofWriting = useRefusal('write', `topic:${topic}`);
  const ofReading = useRefusal('read', `topic:${topic}`) || '';
  const [download, setDownload] = useState(null); // a snapshot, since a search or a followed list may continue
  const asked = queryOf(query);
  const read = useRecords(topic, asked);
  const records = read.data?.records ?? [];
  const change = (more) => setQuery({ ...query, ...more });

  const columns = query.columns?.split(',') ?? [];
  const toggleColumn = (path) =>
    change({ columns: (columns.includes(path) ? columns.filter((each) => each !== path) : [...columns, path]).join() });

  const [, partition, offset] = /^(\d+)-(\d+)$/.exec(query.record) ?? [];
  const selected = offset ? records.findIndex((record) => idOf(record) === query.record) : -1;
  const open = (record) => change({ record: record && idOf(record) });
  const [previous, next] = [records[selected - 1], records[selected + 1]].map(
    (record) => record && (() => open(record)),
  );

  // The list is read again, so that the stream need not bring all that was written since it was read.
  const toggleLive = () => {
    if (asked.follows) return change({ follow: '' });
    change({
      follow: '1',
      to: '',
      ...(asked.find ? {} : { from: '', show: query.show === 'start' ? '' : query.show }),
    });
    read.rerun();
  };
  const write = (from) =>
    produce({ from, partitions, formats: read.data?.formats, done: asked.follows ? null : read.rerun });
  useShortcuts({
    j: next,
    k: previous,
    l: toggleLive,
    n: !ofWriting && (() => write()),
    ...(offset && { ArrowDown: next, ArrowUp: previous, Escape: () => open(null) }),
  });

  const hasSummary = read.data && (records.length > 0 || read.current);
  return html`<${QueryBar} query=${query} asked=${asked} partitions=${partitions} change=${change} rerun=${read.rerun}>
      <${Action}
        type="button"
        refusal=${asked.follows ? '' : ofReading}
        aria-pressed=${asked.follows}
        class=${asked.follows ? 'main' : ''}
        onClick=${toggleLive}
      >
        ${asked.follows ? 'Live' : 'Go live'}
      <//>
      <${Action}
        type="button"
        refusal=${ofReading}
        disabled=${records.length === 0}
        onClick=${() => setDownload({ list: read.data, asked })}
      >
        Download
      <//>
      <${Action} type="button" refusal=${ofWriting} class="main" onClick=${() => write()}>Produce<//>
    <//>
    <div class=${offset ? 'browser split' : 'browser'}>
      <div>
        <div class="summary">
          <span role="status">${hasSummary && summaryOf(read, asked)}</span> <${More} read=${read} asked=${asked} />
        </div>
        <div class="list">
          <${Loaded} of=${read}>
            ${(list) =>
              html`<${Omissions} list=${list} /> ${
                  records.length > 0
                    ? html`<${RecordRows}
                        records=${records}
                        selected=${selected}
                        open=${open}
                        columns=${columns}
                        toggleColumn=${toggleColumn}
                      />`
                    : read.current && !read.busy && html`<p class="empty">${nothingIn(list, asked)}</p>`
                }`}
          <//>
        </div>
      </div>
      ${
        offset &&
        html`<${RecordDetail}
          wanted=${{ topic, partition, offset }}
          listed=${records[selected]}
          previous=${previous}
          next=${next}
          close=${() => open(null)}
          resend=${write}
          refusal=${ofWriting}
          columns=${columns}
          toggleColumn=${toggleColumn}
        />`
      }
    </div>
    ${download && html`<${Download} topic=${topic} ...${download} close=${() => setDownload(null)} />`}`;
}
