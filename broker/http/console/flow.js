// The flow around a topic. It is nested lists in reading order, and flow.css draws the lines between their items.
import { connectorLink, link } from './address.js';
import { html } from './preact.js';
import { State as ProgressState } from './readers.js';
import { Loaded, useRead } from './reads.js';
import { byteRate, figure, fraction, whole } from './text.js';
import { Missing, clientName, rateOf, userName } from './traffic.js';

const POLL_MS = 5000;
const SHOWN = 8;
const KINDS = { queue: 'Queue', streams: 'Streams application', connector: 'Sink connector' };
const TONES = {
  running: 'good',
  failed: 'bad',
  loading: 'warn',
  restarting: 'warn',
  unassigned: 'warn',
  stopped: 'warn',
  paused: 'warn',
};

const records = (perSecond) => `${fraction(perSecond)}\u00a0records/s`;
const speed = (perSecond) => byteRate(perSecond).replace(' ', '\u00a0');

const Card = ({ kind, name, href, current, children }) =>
  html`<div class=${`card ${current ? 'current' : ''}`}>
    <div class="kind">${kind}</div>
    <div class="name">${href ? html`<a href=${href}>${name}</a>` : html`<bdi>${name}</bdi>`}</div>
    ${children}
  </div>`;

const State = ({ state }) => html`<div class=${TONES[state.toLowerCase()] || 'soft'}>${state.toLowerCase()}</div>`;

function Progress({ of }) {
  if (of === null) return html`<div>lag unknown</div>`;
  return html`<div>lag ${figure(of, 'lag')}</div>
    ${of.read_per_s !== null && html`<div>reads ${records(of.read_per_s)}</div>`}
    <div><${ProgressState} of=${of} /></div>`;
}

const TopicCard = ({ of, current }) =>
  html`<${Card} kind="Topic" name=${of.topic} href=${!current && link('topics', of.topic, 'flow')} current=${current}>
    <div>
      in ${of.records_in_per_s === null ? 'unknown' : `${records(of.records_in_per_s)}, ${speed(of.bytes_in_per_s)}`}
    </div>
    ${current && html`<div>out ${rateOf(of.bytes_out_per_s)}</div>`}
  <//>`;

const Producer = ({ of, topic, least }) =>
  html`<${Card} kind="Producer" name=${clientName(of)} href=${link('topics', topic, 'clients')}>
    ${of.host && html`<div class="soft">${userName(of) && `${of.user} at `}${of.host}</div>`}
    <div>${least}${records(of.records_per_s)}, ${speed(of.bytes_per_s)}</div>
  <//>`;

const Connector = ({ of, kind }) =>
  html`<${Card} kind=${kind} name=${of.connector} href=${connectorLink(of.connector, of.workers)}>
    <div class="soft">${of.use}</div>
    <${State} state=${of.state} />${kind === 'Sink connector' && html`<${Progress} of=${of.progress} />`}
  <//>`;

function Application({ of, reads }) {
  const card = html`<${Card} kind="Streams application" name=${of.application} href=${link('streams', of.application)}>
    <${State} state=${of.state} />
    ${reads ? html`<${Progress} of=${of.progress} />` : html`<div>lag ${figure(of, 'lag')}</div>`}
  <//>`;
  const topics =
    of.topics.length > 0 &&
    html`<ul class="beyond" aria-label=${`${reads ? 'Outputs' : 'Inputs'} of ${of.application}`}>
      ${of.topics.map((each) => html`<li key=${each.topic}><${TopicCard} of=${each} /></li>`)}
    </ul>`;
  return reads ? html`${card}${topics}` : html`${topics}${card}`;
}

const Note = ({ href, children }) =>
  html`<div class="card none">${href ? html`<a href=${href}>${children}</a>` : children}</div>`;

// The first items of a list, and a link to the others.
const some = (rows, show, noun, href) => [
  ...rows.slice(0, SHOWN).map(show),
  ...(rows.length > SHOWN ? [html`<${Note} href=${href}>${whole(rows.length - SHOWN)} more ${noun}<//>`] : []),
];

const Side = ({ side, label, items, none }) =>
  html`<ul class=${`side ${side}`} aria-label=${label}>
    ${(items.length > 0 ? items : [none]).map((item) => html`<li>${item}</li>`)}
  </ul>`;

export function Flow({ topic }) {
  const poll = useRead(`v1/topics/${encodeURIComponent(topic)}/flow`, POLL_MS);
  return html`<${Loaded} of=${poll}>
    ${(flow) => {
      const isPartial = flow.unanswered.length > 0 || flow.unknown.length > 0;
      const clients = link('topics', topic, 'clients');
      const writers = [
        ...some(
          flow.producers,
          (each) =>
            html`<${Producer} of=${each} topic=${topic} least=${flow.unanswered.length > 0 ? 'at least ' : ''} />`,
          'producers',
          clients,
        ),
        ...some(
          flow.sources,
          (each) => html`<${Connector} of=${each} kind="Source connector" />`,
          'connectors',
          link('connectors'),
        ),
        ...some(flow.upstream, (each) => html`<${Application} of=${each} />`, 'applications', link('streams')),
      ];
      const readers = [
        ...some(
          flow.groups,
          (each) =>
            html`<${Card} kind=${KINDS[each.kind] ?? 'Group'} name=${each.group} href=${link('groups', each.group)}>
              <${Progress} of=${each} />
            <//>`,
          'groups',
          link('topics', topic, 'groups'),
        ),
        ...some(flow.downstream, (each) => html`<${Application} of=${each} reads />`, 'applications', link('streams')),
        ...some(
          flow.sinks,
          (each) => html`<${Connector} of=${each} kind="Sink connector" />`,
          'connectors',
          link('connectors'),
        ),
      ];
      return html`<${Missing} what="figures" unanswered=${flow.unanswered} effect="producers may be missing" />
        ${flow.unknown.map((text) => html`<p class="note" key=${text}>${text}</p>`)}
        <figure class="flow" aria-label=${`The flow around ${topic}`}>
          <${Side}
            side="in"
            label=${`Writers of ${topic}`}
            items=${writers}
            none=${html`<${Note} href=${clients}>${isPartial ? 'No known producer' : 'No active producer'}<//>`}
          />
          <div class="middle"><${TopicCard} of=${flow} current /></div>
          <${Side}
            side="out"
            label=${`Readers of ${topic}`}
            items=${readers}
            none=${html`<${Note} href=${clients}>${isPartial ? 'No known group' : 'No group'}<//>`}
          />
        </figure>
        <p class="soft">
          The workers of applications and source connectors also appear as producers.
          <a class="inline" href=${clients}>Clients</a> lists earlier producers, and readers with or without a group.
        </p>`;
    }}
  <//>`;
}
