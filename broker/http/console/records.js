import { Action, Command, Dialog, Problem, html, link, useEffect, useRef, useRefusal, useState } from './parts.js';
import { request, listen } from './api.js';
import { Download, isCut, saveFile } from './download.js';
import { Produce } from './record_form.js';
import { CUT, Missing, NextPage, readAgain, recordsPath, useRecordPages } from './record_pages.js';
import { RecordRows } from './record_rows.js';
import { MANY, Undecoded, useSearch } from './search.js';
import { bytes, counted, exactOffsets as parse, pretty, schemaName, shown, whole } from './text.js';

const KEPT = 1000;
const SHOW = {
  '': 'newest 50',
  500: 'newest 500',
  1000: 'newest 1,000',
  10000: 'newest 10,000',
  start: 'from the start',
  from: 'from an offset or time',
};

// Long values come when they are wanted: in the page up to 1 MB, else as a file.
const WHOLE_MAX = 1e6;

async function save(record) {
  const file = await (
    await request(`v1/topics/${encodeURIComponent(record.topic)}/records/${record.partition}/${record.offset}/value`)
  ).blob();
  saveFile(file, `${record.topic}-${record.partition}-${record.offset}`);
}

function Schema({ part, schema }) {
  if (schema === undefined) return null;
  if (schema === null)
    return html`<p class="note bad">The ${part} has no schema id, although the topic's ${part}s have a schema.</p>`;
  if (schema.guid) return html`<p class="soft wrap">Schema of the ${part}: GUID ${schema.guid}; ${schema.error}.</p>`;
  const name = schema.subject
    ? html`<a href=${`${link('schemas', schema.subject)}?version=${schema.version}`}>${schemaName(schema)}</a>`
    : schemaName(schema);
  return html`<p class=${schema.error ? 'note bad wrap' : 'soft wrap'}>
    Schema of the ${part}: ${name}${schema.error && `; ${schema.error}.`}
  </p>`;
}

function Record({ record: begun, close, again, refusal }) {
  const [record, setRecord] = useState(begun);
  const [error, setError] = useState(null);
  useEffect(() => {
    if (!isCut(begun) || begun.value?.size > WHOLE_MAX) return;
    readAgain(begun, 'STRING').then(setRecord).catch(setError);
  }, [begun]);
  const value = shown(record.value);
  return html`<${Dialog} title=${`${record.topic}-${record.partition} at ${record.offset}`} close=${close}>
    <p class="soft">
      ${new Date(record.timestamp).toLocaleString()} (${new Date(record.timestamp).toJSON() ?? record.timestamp})
    </p>
    <p>Key <code>${shown(record.key) ?? 'none'}</code></p>
    <${Schema} part="key" schema=${record.key_schema} />
    <${Schema} part="value" schema=${record.value_schema} />
    ${
      value === null
        ? html`<p class="soft">No value: a tombstone.</p>`
        : html`<pre tabindex="0">${record.value.size ? value : pretty(value)}</pre>`
    }
    ${
      record.value?.size && html`<p class="soft">The first ${bytes(CUT)} of ${bytes(record.value.size)}.</p>`
    }<${Problem} error=${error} />
    ${
      record.headers.length > 0 &&
      html`<table class="words">
        <tbody>
          ${record.headers.map(
            (header, at) =>
              html`<tr key=${at}>
                <td>${header.name}</td>
                <td class="mono">${shown(header.value) ?? 'null'}</td>
              </tr>`,
          )}
        </tbody>
      </table>`
    }
    <${Command}>ottla consume ${record.topic} -p ${record.partition} --from ${record.offset} -n 1<//>
    <menu>
      <button type="button" onClick=${() => save(record).catch(setError)}>Download value</button>
      <button type="button" disabled=${isCut(record)} onClick=${() => navigator.clipboard?.writeText(value ?? '')}>
        Copy
      </button>
      <${Action} refusal=${refusal} type="button" disabled=${isCut(record)} onClick=${() => again(record)}>
        Edit and resend
      <//>
      <button class="main" type="button" onClick=${close}>Close</button>
    </menu>
  <//>`;
}

// The page is filtered by plain text. Only the node evaluates terms.
const FIELD_TERM = /(?:^|\s)(?:key|header:[^=\s"]+|\.[^=\s"]+)=/;

function noMatch(find, search, page, show) {
  if (!find && page.unavailable.length) return 'No other partition has records to show.';
  if (!find) return show === 'from' ? 'No records from there on.' : 'No records yet.';
  if (search) return search.busy ? 'Searching ...' : 'No match was found.';
  return FIELD_TERM.test(find)
    ? 'Press Enter to search the whole topic: key=, .field= and header: do not filter the page.'
    : 'No record on this page shows this text. Press Enter to search the whole topic.';
}

export function Records({ topic, partitions, query, setQuery }) {
  const refusal = useRefusal('write', `topic:${topic}`);
  const ofReading = useRefusal('read', `topic:${topic}`) || '';
  const { show = '', partition = '', find = '', from = '@-1h' } = query;
  const change = (name) => (event) => setQuery({ ...query, [name]: event.target.value });
  const [live, setLive] = useState(false);
  const [open, setOpen] = useState(null);
  const [producing, setProducing] = useState(null);
  const [download, setDownload] = useState(null); // a snapshot, since a search or the live view may continue
  const [refreshes, setRefreshes] = useState(0);
  const [selected, setSelected] = useState(-1);
  const missed = useRef(0);

  const newestFirst = show !== 'from' && show !== 'start';
  const start = newestFirst ? `-${show || 50}` : show === 'from' ? from : 'start';
  const pages = useRecordPages(topic, start, partition, newestFirst ? Number(show) || 50 : 500, refreshes);
  const { page, setPage, error, setError } = pages;
  const records = page?.records ?? null;
  useEffect(() => {
    setSelected(-1);
    missed.current = 0;
  }, [topic, start, partition, refreshes]);

  useEffect(() => {
    if (!live) return undefined;
    let waiting = [];
    let stop = new AbortController();
    const cursor = {}; // where a hidden page resumes once it is visible again
    const draw = () => {
      if (!waiting.length) return;
      const came = waiting
        .slice(-KEPT)
        .reverse()
        .map(parse)
        .sort((a, b) => b.timestamp - a.timestamp);
      missed.current += waiting.length - came.length;
      waiting = [];
      setPage((last) => {
        const all = [...came, ...(last?.records || [])];
        missed.current += Math.max(0, all.length - KEPT);
        // The next page would not follow a list whose end was dropped.
        return {
          unavailable: [],
          gaps: [],
          ...last,
          records: all.slice(0, KEPT),
          next: all.length > KEPT ? null : last?.next,
        };
      });
    };
    const take = (name, data) => {
      if (name === '') waiting.push(data);
      if (name === 'gap') {
        const gap = JSON.parse(data);
        missed.current += gap.to - gap.from;
      }
    };
    const run = () => {
      if (document.hidden) {
        stop.abort();
        return;
      }
      stop = new AbortController();
      listen(recordsPath(topic, 'end', partition), take, stop.signal, cursor).catch((failed) => {
        if (failed.name !== 'AbortError') {
          setError(failed);
          setLive(false);
        }
      });
    };
    const timer = setInterval(draw, 250);
    document.addEventListener('visibilitychange', run);
    run();
    return () => {
      stop.abort();
      clearInterval(timer);
      document.removeEventListener('visibilitychange', run);
    };
  }, [live, topic, partition]);

  // New records appear at the top, which is their place only among the newest.
  const toggleLive = () => {
    if (!live && !newestFirst) setQuery({ ...query, show: '' });
    setLive(!live);
  };
  useEffect(() => {
    if (!newestFirst) setLive(false);
  }, [newestFirst]);

  const has = (record) =>
    [
      shown(record.key),
      shown(record.value),
      ...record.headers.flatMap((header) => [header.name, shown(header.value)]),
    ].some((text) => text?.toLowerCase().includes(find.toLowerCase()));
  const search = useSearch(topic, partition, find);
  const found = search.state ? search.state.found : records === null ? [] : find === '' ? records : records.filter(has);
  useEffect(() => {
    const press = (event) => {
      if (event.target.closest('input, textarea, select, dialog') || event.ctrlKey || event.metaKey) return;
      if (event.key === 'j') setSelected((at) => Math.min(found.length - 1, at + 1));
      if (event.key === 'k') setSelected((at) => Math.max(0, at - 1));
      if (event.key === 'Enter' && found[selected] && event.target === document.body) {
        event.preventDefault();
        setOpen(found[selected]);
      }
      if (event.key === 'l') toggleLive();
      if (event.key === 'n' && !refusal) {
        event.preventDefault();
        setProducing({});
      }
    };
    addEventListener('keydown', press);
    return () => removeEventListener('keydown', press);
  });

  const nextPage = !search.state && html`<${NextPage} pages=${pages} newestFirst=${newestFirst} />`;
  return html`<div class="tools">
      <label>
        Show<select value=${show} onChange=${change('show')}>
          ${Object.entries(SHOW).map(([value, name]) => html`<option key=${value} value=${value}>${name}</option>`)}
        </select>
      </label>
      ${
        show === 'from' &&
        html`<label
          title="An offset, start, a time in UTC such as @2026-12-24T08:00, or a time before now such as @-30m"
        >
          From<input value=${from} onChange=${change('from')} size="12" />
        </label>`
      }
      <label>
        Partition<select value=${partition} onChange=${change('partition')}>
          <option value="">all</option>
          ${Array.from(
            { length: partitions },
            (_, number) => html`<option key=${number} value=${number}>${number}</option>`,
          )}
        </select>
      </label>
      <label class="wide" title='Text, or key=1042, .state="paid", header:trace=00-4b in the whole topic'>
        Find<input
          id="filter"
          type="search"
          value=${find}
          onInput=${change('find')}
          placeholder="text, key=1042 or .state=paid"
          onKeyDown=${(event) => event.key === 'Enter' && find && !ofReading && !search.state && search.run()}
        />
      </label>
      <${Action}
        refusal=${live ? '' : ofReading}
        aria-pressed=${live}
        class=${live ? 'main' : ''}
        onClick=${toggleLive}
      >
        ${live ? 'Live' : 'Go live'}
      <//>
      <button onClick=${() => setRefreshes(refreshes + 1)}>Refresh</button>
      <${Action}
        refusal=${ofReading}
        disabled=${found.length === 0}
        onClick=${() => setDownload({ records: found, search: search.state, find, partition })}
      >
        Download
      <//>
      <${Action} refusal=${refusal} class="main" onClick=${() => setProducing({})}>Produce<//>
    </div>
    <${Problem} error=${error || search.error} />
    ${
      find &&
      html`<div class="tools centered">
        <span class="soft" role="status">
          ${
            search.state
              ? `${whole(search.state.found.length)} found ${
                  search.state.byIndex ? 'with the key index' : `in ${counted(search.state.searched)}`
                }${search.state.backTo === null ? '' : `, back to ${new Date(search.state.backTo).toLocaleString()}`}`
              : `In the records below`
          }
        </span>
        ${
          search.state?.busy
            ? html`<button onClick=${search.stop}>Stop</button>`
            : search.state?.more !== null &&
              html`<${Action} refusal=${ofReading} onClick=${() => search.run()}>
                  ${search.state ? 'Search older records' : 'Search the whole topic'}
                <//>
                ${
                  search.state &&
                  html`<${Action} refusal=${ofReading} onClick=${() => search.run(MANY)}>
                    Search for ${whole(MANY)} more
                  <//>`
                }`
        }
      </div>`
    }
    <${Undecoded} search=${search.state} />${page && !search.state && html`<${Missing} page=${page} />`}
    ${
      records === null
        ? !error && html`<p class="empty">Loading ...</p>`
        : found.length === 0
          ? html`<p class="empty">
              ${noMatch(find, search.state, page, show)} ${live && 'Waiting for new ones.'} ${nextPage}
            </p>`
          : html`<${RecordRows} records=${found} selected=${selected} open=${setOpen} />
              <p class="soft">
                ${counted(found.length)}. ${missed.current > 0 && `${whole(missed.current)} older ones were left out.`}
                ${nextPage}
              </p>`
    }
    ${
      open &&
      html`<${Record}
        record=${open}
        refusal=${refusal}
        close=${() => setOpen(null)}
        again=${(whole) => {
          setProducing(whole);
          setOpen(null);
        }}
      />`
    }
    ${download && html`<${Download} topic=${topic} ...${download} close=${() => setDownload(null)} />`}
    ${
      producing &&
      html`<${Produce}
        topic=${topic}
        partitions=${partitions}
        formats=${page?.formats}
        from=${producing.topic && producing}
        close=${() => setProducing(null)}
        done=${() => !live && setRefreshes((last) => last + 1)}
      />`
    }`;
}
