// The progress of groups, queues, Streams applications and connectors. The nodes compute and word it; this only shows it.
import { Loaded, Paged, html, link, usePoll } from './parts.js';
import { countRate, whole } from './text.js';

const TONES = {
  stuck: 'bad',
  blocked: 'bad',
  'out-of-range': 'bad',
  stopped: 'warn',
  paused: 'warn',
  unsubscribed: 'warn',
  unknown: 'warn',
  'caught-up': 'good',
  delayed: 'good',
};
const KINDS = { queue: 'queue', streams: 'Streams', connector: 'connector', retries: 'dead letters' };
const URGENT_SHOWN = 6;
const BEHIND_S = 60;

// A time to the minute, with its date unless that is today.
export function moment(ms) {
  const date = new Date(ms);
  const clock = date.toLocaleTimeString('en-GB', { timeStyle: 'short' });
  return date.toDateString() === new Date().toDateString()
    ? clock
    : `${date.toLocaleDateString('en-GB', { day: 'numeric', month: 'short' })}, ${clock}`;
}

// Rounded as in the nodes' sentences.
export function span(seconds) {
  if (seconds === null) return 'unknown';
  const [size, unit] = [
    [86400, 'd'],
    [3600, 'h'],
    [60, 'min'],
  ].find(([each]) => seconds >= 2 * each) ?? [1, 's'];
  return `${Math.round(seconds / size)} ${unit}`;
}

export const sentence = ({ summary, since_ms: since }) =>
  summary[0].toUpperCase() + summary.slice(1) + (since === null ? '' : ` since ${moment(since)}`);
export const toneOf = (progress) =>
  (TONES[progress.status] === 'good' && progress.warnings.length > 0 ? '' : TONES[progress.status]) ??
  (progress.behind_s >= BEHIND_S ? 'warn' : '');
// A sum that lacks a part says so.
export const atLeast = (number, isComplete, show = whole) =>
  isComplete ? show(number) : number ? `at least ${show(number)}` : 'unknown';
export const lagOf = (progress) => atLeast(progress.lag, !progress.unknown);

export const MissingGroups = () =>
  html`<p class="note">
    The list of groups is incomplete, because a coordinator has not reported. Their lag is unknown.
  </p>`;

// The first lines of a reader's page.
export function Headline({ progress }) {
  const holder = ['stuck', 'blocked'].includes(progress.status) && progress.client !== null;
  return html`<p class=${`headline ${toneOf(progress)}`}>${sentence(progress)}.</p>
    ${
      holder &&
      html`<p class="soft wrap">
        Its consumer is <span class="mono">${progress.client}</span> on ${progress.host ?? 'an unknown host'}.
      </p>`
    }
    ${progress.warnings.map((text) => html`<p class="note bad" key=${text}>${text}</p>`)}`;
}

// The same for the group of an application or a connector, which may not exist yet.
export function GroupHeadline({ group }) {
  const progress = usePoll(`v1/groups/${encodeURIComponent(group)}`).data?.progress;
  return progress ? html`<${Headline} progress=${progress} />` : null;
}

export const State = ({ of }) =>
  html`<span class=${toneOf(of)}>${sentence(of)} </span
    >${of.warnings.map((text) => html`<div class="bad" key=${text}>${text}</div>`)}`;
export const Name = ({ of }) =>
  html`<a href=${link('groups', of.group)}>${of.group} </a>
    ${KINDS[of.kind] && html`<span class="soft">${KINDS[of.kind]}</span>`}`;

const Table = ({ rows }) =>
  html`<table class="words readers">
    <thead>
      <tr>
        <th>Group</th>
        <th>Progress</th>
        <th class="number small">Reads</th>
        <th class="number">Lag</th>
      </tr>
    </thead>
    <tbody>
      ${rows.map(
        (each) =>
          html`<tr class="row" key=${each.group}>
            <td><${Name} of=${each} /></td>
            <td><${State} of=${each} /></td>
            <td class="number small">${countRate(each.read_per_s)}</td>
            <td class="number">${lagOf(each)}</td>
          </tr>`,
      )}
    </tbody>
  </table>`;

// The groups of `topic`, a response of v1/topics/NAME.
export function Readers({ topic }) {
  return html`${!topic.has_all_groups && html`<${MissingGroups} />`}
  ${
    topic.groups.length > 0
      ? html`<${Paged} rows=${topic.groups} noun="groups">${(page) => html`<${Table} rows=${page} />`}<//>`
      : topic.has_all_groups && html`<p class="empty">No group reads this topic.</p>`
  }`;
}

// The groups that need attention most. With `all`, also those that are caught up.
export function UrgentGroups({ all = false }) {
  const poll = usePoll(`v1/group-lags?limit=${URGENT_SHOWN}`);
  return html`<${Loaded} of=${poll}>
    ${({ groups, total, has_all_groups: hasAll }) => {
      const rows = groups.filter(
        (each) => all || each.lag > 0 || each.warnings.length > 0 || each.status === 'out-of-range',
      );
      return html`${!hasAll && html`<${MissingGroups} />`}
      ${
        rows.length > 0
          ? html`<${Table} rows=${rows} />`
          : hasAll && html`<p class="soft">${all ? 'No groups yet.' : 'No group has lag.'}</p>`
      }
      ${
        rows.length === URGENT_SHOWN &&
        total > URGENT_SHOWN &&
        html`<p><a href=${link('groups')}>All ${whole(total)} groups</a></p>`
      }`;
    }}
  <//>`;
}
