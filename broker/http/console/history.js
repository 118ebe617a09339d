// The charts and events of the cluster, a node, a topic or a group, in the range of time that the URL names.
import { link, resourceOf } from './address.js';
import { moment } from './chart.js';
import { Stat } from './parts.js';
import { html, useEffect, useState } from './preact.js';
import { ReadStatus, classOf, useRead } from './reads.js';
import { byteRate, countRate, counted, fraction, whole } from './text.js';

export const RANGES = {
  '15m': [900, '15 minutes'],
  '1h': [3600, '1 hour'],
  '6h': [21600, '6 hours'],
  '24h': [86400, '24 hours'],
  '7d': [604800, '7 days'],
};
const WEEK_S = RANGES['7d'][0];
const MARKS = 200;
const LISTED = 20;

// The title and the tone of each kind of event.
export const KINDS = {
  node_started: ['Node started', 'good'],
  node_stopped: ['Node stopped', 'warn'],
  node_failed: ['Node failed', 'bad'],
  node_returned: ['Node returned', 'good'],
  node_stalled: ['Node stalled', 'warn'],
  node_outlier: ['Outlier', 'warn'],
  node_demoted: ['Node demoted', 'bad'],
  node_recovered: ['Node recovered', 'good'],
  quorum_lost: ['Quorum lost', 'bad'],
  quorum_leader: ['Quorum leader', 'soft'],
  partitions_offline: ['Partitions offline', 'bad'],
  partitions_online: ['Partitions online', 'good'],
  disk_full: ['Disk full', 'bad'],
  disk_failed: ['Disk failed', 'bad'],
  disk_recovered: ['Disk recovered', 'good'],
  rebalance: ['Rebalance', 'soft'],
  group_stuck: ['Group stuck', 'bad'],
  group_stopped: ['Group stopped', 'bad'],
  group_expired: ['Expired unread', 'bad'],
  group_recovered: ['Group recovered', 'good'],
  jobs_dead: ['Jobs given up', 'bad'],
  produce_refused: ['Batch refused', 'bad'],
  connector_failed: ['Connector failed', 'bad'],
  connector_recovered: ['Connector recovered', 'good'],
  change: ['Change', 'soft'],
};
export const kindOf = (event) => KINDS[event.kind] ?? [event.kind, 'soft'];
export const INCIDENTS = Object.keys(KINDS)
  .filter((kind) => ['bad', 'warn'].includes(KINDS[kind][1]))
  .join();

// --- The range: #/overview?range=1h&until=1798900000000. Without `until`, it ends now.

function addressWith(range, until) {
  const [path, query] = location.hash.split('?');
  const found = new URLSearchParams(query);
  found.set('range', range);
  if (until && until < Date.now()) found.set('until', Math.round(until));
  else found.delete('until');
  return `${path || '#/'}?${found}`;
}

const around = (at, range = '1h') => addressWith(range, at + 500 * RANGES[range][0]);

export function useRange(usual = '15m') {
  const [, again] = useState(0);
  useEffect(() => {
    const change = () => again((count) => count + 1);
    addEventListener('hashchange', change);
    return () => removeEventListener('hashchange', change);
  }, []);
  const query = new URLSearchParams(location.hash.split('?')[1]);
  const isChosen = Object.hasOwn(RANGES, query.get('range'));
  const name = isChosen ? query.get('range') : usual;
  const until = /^\d{1,14}$/.test(query.get('until')) ? Number(query.get('until')) : null;
  const seconds = RANGES[name][0];
  // A longer range has longer steps, and changes less often.
  return {
    name,
    isChosen,
    until,
    seconds,
    query: `seconds=${seconds}${until === null ? '' : `&end_ms=${until}`}`,
    every: until === null ? Math.min(60000, Math.max(5000, 2 * seconds)) : 60000,
  };
}

const localText = (ms) => new Date(ms - new Date(ms).getTimezoneOffset() * 60000).toISOString().slice(0, 16);

export function RangePicker({ range: { name, until, seconds } }) {
  const show = (...range) => {
    location.hash = addressWith(...range);
  };
  const end = () => until ?? Date.now();
  return html`<div class="range" role="group" aria-label="Time range">
    <select aria-label="Range" value=${name} onChange=${(event) => show(event.target.value, until)}>
      ${Object.entries(RANGES).map(
        ([key, [, title]]) =>
          html`<option key=${key} value=${key}>${until === null ? `Last ${title.replace('1 ', '')}` : title}</option>`,
      )}
    </select>
    ${
      until !== null &&
      html`<label class="check">
        until<input
          type="datetime-local"
          value=${localText(until)}
          onChange=${(event) => event.target.value && show(name, new Date(event.target.value).getTime())}
        />
      </label>`
    }
    <button onClick=${() => show(name, end() - 1000 * seconds)}>Earlier</button>
    ${
      until !== null &&
      html`<button onClick=${() => show(name, end() + 1000 * seconds)}>Later</button>
        <button onClick=${() => show(name)}>Now</button>`
    }
    <span class="soft">Times in ${Intl.DateTimeFormat().resolvedOptions().timeZone}</span>
  </div>`;
}

// --- Series

const SHORTEST = 24;

// The series that `of` selects, such as '&node=1'. `points(name)` returns one for a chart.
export function useSeries(range, of = '') {
  const poll = useRead(`v1/history/series?${range.query}${of}`, range.every);
  const { data } = poll;
  const all = Object.values(data?.series ?? {});
  // Unless a range is chosen, the charts of a new cluster or group begin with its first value.
  const first =
    range.isChosen || !data
      ? 0
      : Math.max(
          0,
          Math.min(
            data.partial.length - SHORTEST,
            ...all.map((values) => values.findIndex((value) => value !== null)).filter((index) => index >= 0),
          ),
        );
  const points = (name) =>
    (data?.series[name] ?? [])
      .map((value, index) => ({
        at: Math.min(data.end_ms, data.start_ms + 1000 * data.step_s * (index + 1)),
        value,
        partial: data.partial[index] || (['lag', 'behind_s'].includes(name) && data.lag_partial[index]),
      }))
      .slice(first);
  return { ...poll, points };
}

const milliseconds = (number) => `${fraction(number)} ms`;
const percent = (share) => `${whole(100 * share)} %`;
const inUnit = (size, unit) => (seconds) => `${fraction(seconds / size)} ${unit}`;
const SPANS = [
  [86400, 'd'],
  [3600, 'h'],
  [60, 'min'],
  [1, 's'],
];
const unitOf = (seconds) => SPANS.find(([size]) => seconds >= 2 * size) ?? SPANS.at(-1);

// The title of each series, its format, and the lowest top of its axis.
const SERIES = {
  bytes_in: ['Bytes in', byteRate],
  bytes_out: ['Bytes out', byteRate],
  records_in: ['Records in', countRate],
  lag: ['Consumer lag', whole],
  behind_s: ['Time behind'],
  read_per_s: ['Records read', countRate],
  requests: ['Requests', countRate],
  produce_p99_ms: ['Produce p99', milliseconds],
  cpu: ['CPU', percent, 0.1],
  disk_used: ['Disk used', percent, 1],
  under_replicated: ['Under-replicated partitions', whole],
  offline: ['Offline partitions', whole],
};
const RATES = ['bytes_in', 'bytes_out', 'records_in', 'read_per_s', 'requests'];

// A chart with its newest value, or in a past range with its peak. `now` replaces the newest value with a fresher one, or its text.
export function SeriesStat({ name, title = SERIES[name][0], heading, series, range, marks, now, tone }) {
  let points = series.points(name);
  let [, show, least] = SERIES[name];
  const known = points.filter((point) => point.value !== null);
  const peak = known.reduce((best, point) => (point.value > best.value ? point : best), known[0]);
  const format = show ?? ((seconds) => inUnit(...unitOf(seconds))(seconds));
  const isPeak = range.until !== null || Boolean(heading) || (range.seconds > 3600 && now === undefined);
  const shown = isPeak ? peak : points.at(-1);
  const remark = [
    isPeak && (RATES.includes(name) && series.data?.resolution_s > 10 ? 'highest mean' : 'peak'),
    shown?.partial && 'partial',
  ]
    .filter(Boolean)
    .join(', ');
  const value =
    !isPeak && now != null
      ? typeof now === 'string'
        ? now
        : format(now)
      : (shown?.value ?? null) === null
        ? '–'
        : html`${format(shown.value)} ${remark && html`<small class="soft">${remark}</small>`}`;
  if (!show) {
    // the axis has round numbers in the unit of the peak
    const [size, unit] = unitOf(peak?.value ?? 0);
    [points, show] = [
      points.map((point) => ({ ...point, value: point.value === null ? null : point.value / size })),
      inUnit(1, unit),
    ];
  }
  const zoom =
    range.seconds > RANGES['15m'][0]
      ? (at) => {
          location.hash = around(at, range.seconds > 3600 ? '1h' : '15m');
        }
      : undefined;
  return html`<${Stat}
    name=${heading ?? title}
    label=${title}
    value=${value}
    tone=${range.until === null ? tone : ''}
    series=${points}
    none=${series.current ? 'No values' : series.error ? 'Unknown' : ''}
    class=${classOf(series)}
    show=${show}
    least=${least}
    marks=${marks}
    zoom=${zoom}
  />`;
}

// What the charts leave out or simplify.
export function Remarks({ series, range }) {
  const { data } = series;
  if (series.error) return html`<${ReadStatus} of=${series} />`;
  if (!data) return null;
  const step = inUnit(...unitOf(2 * data.resolution_s))(data.resolution_s);
  const remarks = [
    data.resolution_s > 10 && `Each step of ${step} shows the mean of rates, and the peak of other values.`,
    range.seconds > RANGES['15m'][0] && 'Click a chart or the time of an event to zoom in.',
    (data.partial.includes(true) || data.lag_partial.includes(true)) &&
      'Shaded: partial, since a node did not record, or a lag was unknown.',
    ...data.unanswered.map((each) => `n${each.node} was not read: ${each.problem}.`),
  ].filter(Boolean);
  return remarks.length > 0 && html`<p class="soft remarks">${remarks.join(' ')}</p>`;
}

// --- Events

// The resource of an event. Its link shows the hour around the event.
export function Resource({ event }) {
  const { type, text, href } = resourceOf(event.resource);
  if (!href) return text;
  const until = event.time_ms + 1800000;
  const page = type === 'topic' ? `${href}/charts` : href;
  return html`<a
    href=${`${page}${page.includes('?') ? '&' : '?'}range=1h${until < Date.now() ? `&until=${until}` : ''}`}
  >
    ${text}
  </a>`;
}

export const When = ({ event }) =>
  html`<a href=${around(event.time_ms)} title="Show the hour around this event">
    <time datetime=${new Date(event.time_ms).toISOString()}>${moment(event.time_ms)}</time>
  </a>`;
// A client's name must not reverse the rest of the text.
export const textOf = (event) =>
  `${event.text.replace(/[\u202a-\u202e\u2066-\u2069]/g, '\ufffd')}${
    event.omitted ? ` (after ${counted(event.omitted, 'similar event')})` : ''
  }`;
export const marksOf = (events = []) =>
  events.map((event) => ({
    at: event.time_ms,
    tone: kindOf(event)[1],
    title: `${kindOf(event)[0]}: ${event.resource}`,
  }));

const EventItems = ({ events, resource }) =>
  html`<ul>
    ${events.map(
      (event) =>
        html`<li>
          <div>
            <${When} event=${event} />
            <strong class=${kindOf(event)[1]}>${kindOf(event)[0]}</strong>
            ${![resource, 'cluster'].includes(event.resource) && html`<${Resource} event=${event} />`}
          </div>
          ${textOf(event)}
        </li>`,
    )}
  </ul>`;

// A consumer in a crash loop would push everything else off a short list.
function withoutRepeats(events) {
  const newest = new Map();
  for (const event of events) {
    const key = event.kind === 'rebalance' ? event.resource : event;
    const found = newest.get(key);
    newest.set(key, found ? { ...found, omitted: found.omitted + 1 + event.omitted } : event);
  }
  return [...newest.values()];
}

// The events in the range, and the week's incidents before it, which a short range would hide.
function Events({ events, range, resource, filter }) {
  const week = useRead(`v1/history/events?seconds=${WEEK_S}&limit=${LISTED}&kinds=${INCIDENTS}${filter}`, 60000);
  const start = (range.until ?? Date.now()) - 1000 * range.seconds;
  const earlier = (week.data?.events ?? []).filter((event) => event.time_ms < start);
  const found = events.data?.events ?? [];
  return html`<section class="events" aria-label="Events">
    <div tabindex="0" role="group" aria-label="List of events">
      <p>
        <strong>Events</strong>
        <a href=${`${link('timeline')}${resource ? `?resource=${encodeURIComponent(resource)}` : ''}`}>
          ${found.length > LISTED ? `Show all ${found.length}${events.data.next === null ? '' : '+'}` : 'Show all'}
        </a>
      </p>
      <${ReadStatus} of=${events} />
      ${
        found.length > 0
          ? html`<${EventItems} events=${withoutRepeats(found).slice(0, LISTED)} resource=${resource} />`
          : events.current && html`<p class="soft none">None in this range.</p>`
      }
      ${
        earlier.length > 0 &&
        html`<p><strong>Earlier incidents</strong></p>
          <${EventItems} events=${earlier} resource=${resource} />`
      }
    </div>
  </section>`;
}

// --- Charts with events beside them. `now` and `tones` are by the name of a series.

export function History({ names, of = '', resource = '', titles = {}, now = {}, tones = {} }) {
  const range = useRange();
  const series = useSeries(range, of);
  const filter = resource && `&resource=${encodeURIComponent(resource)}`;
  const events = useRead(`v1/history/events?${range.query}&limit=${MARKS}${filter}`, range.every);
  const marks = marksOf(events.data?.events);
  return html`<div class="history">
    <div>
      <${RangePicker} range=${range} />
      <dl class="facts three">
        ${names.map(
          (name) =>
            html`<${SeriesStat}
              key=${name}
              name=${name}
              title=${titles[name]}
              series=${series}
              range=${range}
              marks=${marks}
              now=${now[name]}
              tone=${tones[name]}
            />`,
        )}
      </dl>
      <${Remarks} series=${series} range=${range} />
    </div>
    <${Events} events=${events} range=${range} resource=${resource} filter=${filter} />
  </div>`;
}

// The events of a resource that has no charts.
export function EventHistory({ resource }) {
  const range = useRange('7d');
  const filter = `&resource=${encodeURIComponent(resource)}`;
  return html`<${Events}
    events=${useRead(`v1/history/events?${range.query}&limit=${MARKS}${filter}`, 10000)}
    range=${range}
    resource=${resource}
    filter=${filter}
  />`;
}

export const TopicHistory = ({ topic }) =>
  html`<${History}
    names=${['bytes_in', 'records_in', 'bytes_out']}
    of=${`&topic=${encodeURIComponent(topic)}`}
    resource=${`topic:${topic}`}
  />`;

export const GroupHistory = ({ group }) =>
  html`<${History}
    names=${['lag', 'behind_s', 'read_per_s']}
    titles=${{ lag: 'Unread records' }}
    of=${`&group=${encodeURIComponent(group)}`}
    resource=${`group:${group}`}
  />`;

export function NodeHistory({ node }) {
  const number = encodeURIComponent(String(node).replace(/^n/, ''));
  return html`<${History}
    names=${['bytes_in', 'bytes_out', 'records_in', 'requests', 'produce_p99_ms', 'cpu', 'disk_used', 'lag']}
    titles=${{ lag: 'Lag of the groups that it coordinates' }}
    of=${`&node=${number}`}
    resource=${`node:${number}`}
  />`;
}
