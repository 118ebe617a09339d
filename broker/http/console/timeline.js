// The timeline: all events with filters, below the charts that show when something began.
import { link } from './address.js';
import {
  INCIDENTS,
  KINDS,
  RANGES,
  RangePicker,
  Remarks,
  Resource,
  SeriesStat,
  When,
  kindOf,
  marksOf,
  textOf,
  useRange,
  useSeries,
} from './history.js';
import { Filter } from './lists.js';
import { html, useState } from './preact.js';
import { Problems } from './problems.js';
import { Loaded, SLOW_POLL_MS, useRead, useRefusal } from './reads.js';

const kinds = (...prefixes) =>
  Object.keys(KINDS)
    .filter((kind) => prefixes.some((prefix) => kind.startsWith(prefix)))
    .join();
const RECOVERIES = Object.keys(KINDS)
  .filter((kind) => KINDS[kind][1] === 'good' && kind !== 'node_started')
  .join();
const TYPES = {
  '': ['All events', ''],
  incidents: ['Incidents', `${INCIDENTS},${RECOVERIES}`],
  nodes: ['Nodes and disks', kinds('node', 'quorum', 'partitions', 'disk')],
  groups: ['Progress of groups', kinds('group')],
  rebalances: ['Rebalances', 'rebalance'],
  connectors: ['Connectors', kinds('connector')],
  changes: ['Changes', 'change'],
};
const RANKED = 4;

function Ranked({ type, name, series, range, marks }) {
  const found = useSeries({ ...range, every: Math.max(range.every, 15000) }, `&${type}=${encodeURIComponent(name)}`);
  return html`<${SeriesStat}
    name=${series}
    title=${name}
    heading=${html`<a href=${type === 'topic' ? link('topics', name, 'charts') : link('groups', name)}>${name}</a>`}
    series=${found}
    range=${range}
    marks=${marks}
  />`;
}

// The cluster's charts, and those of the topics and groups with the highest peaks.
function Charts({ range }) {
  const series = useSeries(range);
  const marks = marksOf(
    useRead(`v1/history/events?${range.query}&limit=500&kinds=${INCIDENTS}`, range.every).data?.events,
  );
  const ranked = (title, type, names = [], shown) =>
    names.length > 0 &&
    html`<h2>${title}</h2>
      <dl class="facts">
        ${names
          .slice(0, RANKED)
          .map(
            (name) =>
              html`<${Ranked} key=${name} type=${type} name=${name} series=${shown} range=${range} marks=${marks} />`,
          )}
      </dl>`;
  return html`<dl class="facts">
      ${['bytes_in', 'lag', 'produce_p99_ms', 'cpu'].map(
        (name) => html`<${SeriesStat} key=${name} name=${name} series=${series} range=${range} marks=${marks} />`,
      )}
    </dl>
    ${ranked('Topics with the most bytes in', 'topic', series.data?.busiest_topics, 'bytes_in')}${ranked(
      'Groups with the most unread records',
      'group',
      series.data?.lagging_groups,
      'lag',
    )}
    <${Remarks} series=${series} range=${range} />`;
}

// The shortest range that has all the history of a new cluster, or null until that is known.
function useWholeRange() {
  const { data, error } = useRead(`v1/history/series?seconds=${RANGES['7d'][0]}`, 0);
  if (!data) return error ? '7d' : null;
  const first = data.series.cpu.findIndex((value) => value !== null);
  const age = first < 0 ? 0 : (Date.now() - data.start_ms) / 1000 - first * data.step_s;
  return Object.keys(RANGES).find((name) => RANGES[name][0] >= age) ?? '7d';
}

function EventTable({ path, every }) {
  const [turned, setTurned] = useState({ path, after: [] });
  const after = turned.path === path ? turned.after : [];
  const poll = useRead(after.length ? `${path}&after=${after.at(-1)}` : path, every);
  return html`<${Loaded} of=${poll}>
    ${({ events, next, unanswered }) =>
      html` ${
          unanswered.length > 0 &&
          html`<p class="soft">
            The newest events of ${unanswered.map((each) => `n${each.node}`).join(', ')} may be missing: no answer.
          </p>`
        }
        ${
          events.length === 0
            ? html`<p class="empty">No events match in this range.</p>`
            : html`<table class="timeline">
                <thead>
                  <tr>
                    <th>Time</th>
                    <th>Event</th>
                    <th>Resource</th>
                    <th>What happened</th>
                  </tr>
                </thead>
                <tbody>
                  ${events.map(
                    (event) =>
                      html`<tr class="row">
                        <td><${When} event=${event} /></td>
                        <td class=${kindOf(event)[1]}>${kindOf(event)[0]}</td>
                        <td><${Resource} event=${event} /></td>
                        <td>${textOf(event)}</td>
                      </tr>`,
                  )}
                </tbody>
              </table>`
        }
        <p>
          ${
            after.length > 0 &&
            html`<button onClick=${() => setTurned({ path, after: after.slice(0, -1) })}>Newer</button> `
          }
          ${next !== null && html`<button onClick=${() => setTurned({ path, after: [...after, next] })}>Older</button>`}
        </p>`}
  <//>`;
}

const CurrentProblems = () =>
  html`<${Loaded} of=${useRead('v1/problems', SLOW_POLL_MS)}>${(found) => html`<${Problems} of=${found} />`}<//>`;

function Screen({ usual, hasCharts, query, setQuery }) {
  const range = useRange(usual);
  const { match = '', resource = '' } = query;
  const type = Object.hasOwn(TYPES, query.type) ? query.type : '';
  return html`<div class="head">
      <h1>Timeline</h1>
      <${RangePicker} range=${range} />
    </div>
    ${hasCharts && !resource && html`<${CurrentProblems} />`}
    ${
      hasCharts &&
      !resource &&
      html`<${Charts} range=${range} />
        <h2>Events</h2>`
    }
    <div class="tools">
      <label>
        Type<select value=${type} onChange=${(event) => setQuery({ ...query, type: event.target.value })}>
          ${Object.entries(TYPES).map(([key, [title]]) => html`<option key=${key} value=${key}>${title}</option>`)}
        </select>
      </label>
      <${Filter} name="Filter by resource, user or text" query=${query} setQuery=${setQuery} />
      ${
        resource &&
        html`<p class="wrap">
          Only ${resource} <button onClick=${() => setQuery({ ...query, resource: '' })}>Show all</button>
        </p>`
      }
    </div>
    <${EventTable}
      path=${`v1/history/events?${range.query}&${new URLSearchParams({ kinds: TYPES[type][1], match, resource })}`}
      every=${Math.min(range.every, 10000)}
    />`;
}

function WithCharts(props) {
  const usual = useWholeRange();
  return usual ? html`<${Screen} ...${props} usual=${usual} hasCharts />` : html`<p class="loading">Loading ...</p>`;
}

// A team may not see the cluster's charts.
export function Timeline(props) {
  const refusal = useRefusal('describe', 'cluster');
  return refusal === null
    ? html`<p class="loading">Loading ...</p>`
    : refusal
      ? html`<${Screen} ...${props} usual="7d" />`
      : html`<${WithCharts} ...${props} />`;
}
