// The schema registry: subjects, their versions and differences, the compatibility level, and a check of a new schema.
import { link } from './address.js';
import { Failed, send } from './api.js';
import { Diff } from './diff.js';
import { Choice, Form, linesOf, shell } from './form.js';
import { Filter, Paged } from './lists.js';
import { Action, Stat } from './parts.js';
import { html, useRef, useState } from './preact.js';
import { Loaded, Nothing, SLOW_POLL_MS, useRead, useRefusal, withStatus } from './reads.js';
import { pretty } from './record_text.js';
import { whole } from './text.js';

const TABS = { versions: 'Versions', check: 'Check a schema' };
const TYPES = { AVRO: 'Avro', JSON: 'JSON Schema', PROTOBUF: 'Protobuf' };
const FILES = { AVRO: 'FILE.avsc', JSON: 'FILE.json', PROTOBUF: 'FILE.proto' };
const LEVELS = {
  BACKWARD: 'A new schema must read what the latest version wrote.',
  BACKWARD_TRANSITIVE: 'A new schema must read what all versions wrote.',
  FORWARD: 'The latest version must read what a new schema writes.',
  FORWARD_TRANSITIVE: 'All versions must read what a new schema writes.',
  FULL: 'A new schema and the latest version must read what the other writes.',
  FULL_TRANSITIVE: 'A new schema and each version must read what the other writes.',
  NONE: 'Any valid schema is accepted.',
};

// A browser resolves . and .. in a path, so these names get the prefix of the default context.
const inPath = (subject) => encodeURIComponent(/^\.\.?$/.test(subject) ? `:.:${subject}` : subject);
const versionPath = (subject, version) => `subjects/${inPath(subject)}/versions/${encodeURIComponent(version)}`;
const schemaText = ({ schema, schemaType }) => (schemaType === 'PROTOBUF' ? schema.trimEnd() : pretty(schema));
const referenceText = ({ name, subject, version }) => `${name}=${subject}:${version}`;

// A reference without a context is in that of the subject that has it.
const referenced = (owner, subject) =>
  (subject.startsWith(':.') ? '' : (/^:\.[^:]*:/.exec(owner)?.[0] ?? '')) + subject;
const properties = (version) =>
  ['metadata', 'ruleSet']
    .filter((name) => version[name])
    .map((name) => `${name}: ${JSON.stringify(version[name], null, 2)}`);

// Everything in which two versions can differ.
const comparedText = (version) =>
  [
    `type: ${TYPES[version.schemaType]}`,
    ...(version.references ?? []).map((each) => `reference: ${referenceText(each)}`),
    ...properties(version),
    schemaText(version),
  ].join('\n');

export function Subjects({ query, setQuery }) {
  const { match = '' } = query;
  const poll = useRead('subjects', SLOW_POLL_MS);
  return html`<h1>Schemas</h1>
    <${Loaded} of=${poll}>
      ${(subjects) => {
        if (subjects.length === 0)
          return html`<${Nothing} noun="schemas"
            ><p class="empty">No schemas yet. Register one: <code>ottla schema add orders-value order.avsc</code></p><//
          >`;
        const found = subjects.filter((subject) => subject.toLowerCase().includes(match.toLowerCase()));
        return html`<div class="tools">
            <${Filter} query=${query} setQuery=${setQuery} />
          </div>
          ${
            found.length === 0
              ? html`<p class="empty">No subject matches.</p>`
              : html`<${Paged} key=${match} rows=${found} noun="subjects">
                  ${(page) =>
                    html`<table class="words">
                      <thead>
                        <tr>
                          <th>Subject</th>
                        </tr>
                      </thead>
                      <tbody>
                        ${page.map(
                          (subject) =>
                            html`<tr class="row" key=${subject}>
                              <td><a href=${link('schemas', subject)}>${subject}</a></td>
                            </tr>`,
                        )}
                      </tbody>
                    </table>`}
                <//>`
          }`;
      }}
    <//>`;
}

// A reset sends null. DELETE would also remove the subject's other settings, such as its rules.
function ChangeLevel({ subject, current, close, done }) {
  const [level, setLevel] = useState(current);
  const context = referenced(subject, '');
  const inherited = useRead(context ? `config/${inPath(context)}?defaultToGlobal=true` : 'config', 0).data
    ?.compatibilityLevel;
  const isReset = level === 'default';
  const choices = {
    default: inherited ? `Default (${inherited})` : 'Default',
    ...Object.fromEntries(Object.keys(LEVELS).map((name) => [name, name])),
  };
  return html`<${Form}
    title=${`Compatibility of ${subject}`}
    action="Apply"
    close=${close}
    done=${done}
    command=${`ottla schema set ${shell(subject)} compatibility=${level}`}
    run=${() => send('PUT', `config/${inPath(subject)}`, { compatibility: isReset ? null : level })}
  >
    <${Choice} name="Level" value=${level} set=${setLevel} of=${choices} />
    <p class="soft">
      ${
        isReset &&
        `The subject follows the level of ${context ? 'its context' : 'the registry'}, also when that changes. `
      }${LEVELS[isReset ? inherited : level]}
      Existing versions are not checked again.
    </p>
  <//>`;
}

function Version({ version }) {
  return html`<p class="soft">${TYPES[version.schemaType]}, schema id ${version.id}</p>
    ${version.references?.map(
      (each) =>
        html`<p class="wrap" key=${each.name}>
          Refers to <code>${each.name}</code>:${' '}
          <a
            class="inline"
            href=${`${link('schemas', referenced(version.subject, each.subject))}?version=${each.version}`}
          >
            ${each.subject}, version ${each.version}
          </a>
        </p>`,
    )}
    <pre>${schemaText(version)}</pre>
    ${properties(version).map((text) => html`<pre>${text}</pre>`)}`;
}

function Comparison({ subject, from, to }) {
  const poll = useRead(versionPath(subject, from), 0);
  return html`<${Loaded} of=${poll}>
    ${(before) =>
      html`<h2>Changes from version ${before.version} to ${to.version}</h2>
        <${Diff} before=${comparedText(before)} after=${comparedText(to)} />`}
  <//>`;
}

function Versions({ subject, numbers, query, setQuery }) {
  const { version = String(numbers.at(-1)), compare = '' } = query;
  const poll = useRead(versionPath(subject, version), 0);
  const choose = (name) => (event) => setQuery({ version, compare, [name]: event.target.value });
  const options = () =>
    [...numbers]
      .reverse()
      .map(
        (number) =>
          html`<option key=${number} value=${number}>${number}${number === numbers.at(-1) ? ' (latest)' : ''}</option>`,
      );
  return html`<div class="tools">
      <label>
        Version<select value=${version} onChange=${choose('version')}>
          ${options()}
        </select>
      </label>
      ${
        numbers.length > 1 &&
        html`<label>
          Compare with<select value=${compare} onChange=${choose('compare')}>
            <option value="">none</option>
            ${options()}
          </select>
        </label>`
      }
    </div>
    <${Loaded} of=${poll}>
      ${(found) =>
        compare
          ? html`<${Comparison} subject=${subject} from=${compare} to=${found} />`
          : html`<${Version} version=${found} />`}
    <//>`;
}

function parseReference(text) {
  const found = /^([^=]+)=(.+):(\d+)$/.exec(text);
  if (!found) throw new Failed({ detail: `${text} is not a reference.`, hint: 'Write NAME=SUBJECT:VERSION.' });
  return { name: found[1], subject: found[2], version: Number(found[3]) };
}

const Verdict = ({ verdict, level }) =>
  verdict.is_compatible
    ? html`<p class="note good"><strong>Compatible (${level}).</strong> Nothing was registered.</p>`
    : html`<div class="note bad">
        <strong class="bad">The registry would refuse this schema (${level}).</strong>
        <ul class="wrap">
          ${verdict.messages.map((message) => html`<li>${message}</li>`)}
        </ul>
      </div>`;

function SchemaCheck({ subject, latest, level }) {
  const [given, setGiven] = useState({
    schema: '',
    schemaType: latest.schemaType,
    references: (latest.references ?? []).map(referenceText).join('\n'),
  });
  const change = (name) => (value) => setGiven((last) => ({ ...last, [name]: value }));
  const inputs = [given, level, latest.id];
  const run = async () => {
    const body = { ...given, references: linesOf(given.references).map(parseReference) };
    return {
      checked: inputs,
      verdict: await send('POST', `compatibility/subjects/${inPath(subject)}/versions?verbose=true`, body),
    };
  };
  // A verdict is shown only while everything that it depends on is unchanged.
  const result = ({ checked, verdict }) =>
    checked.every((each, at) => each === inputs[at]) &&
    html`<${Verdict} verdict=${verdict} level=${level} />
      ${verdict.warning && html`<p>Warning: ${verdict.warning}</p>`}`;
  const command = [
    'ottla schema check',
    shell(subject),
    FILES[given.schemaType],
    ...linesOf(given.references).map((each) => `--ref ${shell(each)}`),
  ].join(' ');
  return html`<${Form} class="stack" action="Check" repeatable run=${run} result=${result} command=${command}>
    <label>
      Schema<textarea
        rows="8"
        value=${given.schema}
        onInput=${(event) => change('schema')(event.target.value)}
        spellcheck=${false}
        required
      />
    </label>
    <label>
      References (NAME=SUBJECT:VERSION, one on each line)<textarea
        class="short"
        rows="2"
        value=${given.references}
        onInput=${(event) => change('references')(event.target.value)}
        spellcheck=${false}
      />
    </label>
    <div class="tools">
      <${Choice} name="Type" value=${given.schemaType} set=${change('schemaType')} of=${TYPES} />
      <button type="button" onClick=${() => change('schema')(schemaText(latest))}>Insert the latest version</button>
    </div>
  <//>`;
}

function Registered({ name, numbers, config, tab, query, setQuery }) {
  const poll = useRead(versionPath(name, numbers.at(-1)), 0);
  const latest = useRef(null); // kept while a newer one loads, so that a pasted schema is not lost
  latest.current = poll.data ?? latest.current;
  return html`<${Loaded} of=${withStatus({ ...poll, data: latest.current })}>
    ${(version) =>
      html`<${Loaded} of=${config}>
        ${({ compatibilityLevel: level, compatibilityPolicy: policy }) =>
          html` <dl class="facts subject">
              <${Stat} name="Type" value=${TYPES[version.schemaType]} />
              <${Stat} name="Versions" value=${whole(numbers.length)} />
              <div>
                <dt>Compatibility</dt>
                <dd>${level}${policy === 'LENIENT' && ', lenient'}</dd>
                <dd class="soft about">${LEVELS[level]}</dd>
              </div>
            </dl>
            <nav class="tabs" aria-label="Subject sections">
              ${Object.entries(TABS).map(
                ([key, title]) =>
                  html`<a key=${key} href=${link('schemas', name, key)} aria-current=${key === tab ? 'page' : null}>
                    ${title}
                  </a>`,
              )}
            </nav>
            ${
              tab === 'check'
                ? html`<${SchemaCheck} subject=${name} latest=${version} level=${level} />`
                : html`<${Versions} subject=${name} numbers=${numbers} query=${query} setQuery=${setQuery} />`
            }`}
      <//>`}
  <//>`;
}

export function Subject({ name, tab = 'versions', query, setQuery }) {
  const versions = useRead(`subjects/${inPath(name)}/versions`, SLOW_POLL_MS);
  const config = useRead(`config/${inPath(name)}?defaultToGlobal=true`, SLOW_POLL_MS);
  const ofRegistry = useRefusal('alter', 'topic:__schemas');
  const ofTopic = useRefusal('alter', `topic:${name.replace(/^:\.[^:]*:/, '').replace(/(?<=.)-(value|key)$/, '')}`);
  const refusal = ofRegistry && ofTopic;
  const [changing, setChanging] = useState(false);
  return html`<div class="head">
      <h1>${name}</h1>
      ${
        config.data &&
        versions.data &&
        html`<${Action} refusal=${refusal} onClick=${() => setChanging(true)}>Change compatibility<//>`
      }
    </div>
    <${Loaded} of=${versions}>
      ${(numbers) =>
        html`<${Registered}
          name=${name}
          numbers=${numbers}
          config=${config}
          tab=${tab}
          query=${query}
          setQuery=${setQuery}
        />`}
    <//>
    ${
      changing &&
      config.data &&
      html`<${ChangeLevel}
        subject=${name}
        current=${config.data.compatibilityLevel}
        close=${() => setChanging(false)}
        done=${config.refresh}
      />`
    }`;
}
