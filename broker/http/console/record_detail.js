// One record, beside the list.
import { link } from './address.js';
import { request } from './api.js';
import { isCut, saveFile } from './download.js';
import { Tree, treeOf } from './json_tree.js';
import { Action, Command } from './parts.js';
import { html, useMemo, useState } from './preact.js';
import { Problem, ReadStatus } from './reads.js';
import { idOf, useRecord } from './record_query.js';
import { schemaName, shown } from './record_text.js';
import { bytes } from './text.js';

// Long values come when they are wanted: in the page up to 1 MB, else as a file.
const WHOLE_MAX = 1e6;

async function save({ topic, partition, offset }) {
  const file = await request(`v1/topics/${encodeURIComponent(topic)}/records/${partition}/${offset}/value`, {
    as: 'blob',
  });
  saveFile(file.body, `${topic}-${partition}-${offset}`);
}

// A page that was loaded over plain HTTP has no clipboard API, but the older command works there.
async function copy(text) {
  if (navigator.clipboard) return navigator.clipboard.writeText(text);
  const fill = (event) => {
    event.clipboardData.setData('text/plain', text);
    event.preventDefault();
  };
  document.addEventListener('copy', fill);
  const isCopied = document.execCommand('copy');
  document.removeEventListener('copy', fill);
  if (!isCopied)
    throw new Error('The browser does not allow this page to copy. Select the text, or download the value.');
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

function Value({ part, ...columns }) {
  const tree = useMemo(() => treeOf(part), [part]);
  if (part === null) return html`<p class="soft">No value: a tombstone.</p>`;
  return html`${
    tree?.members.length > 0
      ? html`<${Tree} tree=${tree} text=${part.data} ...${columns} />`
      : html`<pre>${shown(part)}</pre>`
  }
  ${part.size && html`<p class="note">This is only the beginning of ${bytes(part.size)}.</p>`}`;
}

function Contents({ record, resend, refusal, ...columns }) {
  const [outcome, setOutcome] = useState({});
  const attempt = (work, text) =>
    work.then(
      () => setOutcome({ text }),
      (error) => setOutcome({ error }),
    );
  return html`<menu>
      <button disabled=${isCut(record)} onClick=${() => attempt(copy(shown(record.value) ?? ''), 'Copied.')}>
        Copy
      </button>
      <button onClick=${() => attempt(save(record))}>Download value</button>
      <${Action} refusal=${refusal} disabled=${isCut(record)} onClick=${() => resend(record)}>Edit and resend<//>
      <span class="good" aria-live="polite">${outcome.text}</span>
    </menu>
    <${Problem} error=${outcome.error} />
    <dl>
      <dt>Time</dt>
      <dd>${new Date(record.timestamp).toJSON() ?? record.timestamp}</dd>
      <dt>Key</dt>
      <dd>${shown(record.key) ?? html`<span class="soft">none</span>`}</dd>
    </dl>
    <${Schema} part="key" schema=${record.key_schema} /> <${Schema} part="value" schema=${record.value_schema} />
    <h3>Value</h3>
    <${Value} part=${record.value} ...${columns} />
    ${
      record.headers.length > 0 &&
      html`<h3>Headers</h3>
        <dl>
          ${record.headers.map(
            (header) =>
              html`<dt>${header.name}</dt>
                <dd>${shown(header.value) ?? 'null'}</dd>`,
          )}
        </dl>`
    }
    <${Command}>ottla consume ${record.topic} -p ${record.partition} --from ${record.offset} -n 1<//>`;
}

// `wanted` names the record, and `listed` is that record if the list has it. `previous` and `next` move, or are absent.
export function RecordDetail({ wanted, listed, previous, next, close, ...rest }) {
  const isEnough = listed && (!isCut(listed) || listed.value?.size > WHOLE_MAX);
  const read = useRecord(isEnough ? null : wanted, { cut: WHOLE_MAX });
  const record = read.data ?? listed;
  return html`<section class="record" aria-label="Record" tabindex="0">
    <div class="head">
      <h2>Partition ${wanted.partition}, offset ${wanted.offset}</h2>
      <button disabled=${!previous} onClick=${previous} aria-label="Previous record" title="Previous record (k)">
        ↑
      </button>
      <button disabled=${!next} onClick=${next} aria-label="Next record" title="Next record (j)">↓</button>
      <button onClick=${close} aria-label="Close the record" title="Close (Escape)">×</button>
    </div>
    ${!isEnough && html`<${ReadStatus} of=${read} />`}
    ${record && html`<${Contents} key=${idOf(record)} record=${record} ...${rest} />`}
  </section>`;
}
