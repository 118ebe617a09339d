// The progress of groups, queues, Streams applications and connectors. The nodes compute and word it; this only shows it.
import { link } from './address.js';
import { html } from './preact.js';
import { Loaded, Nothing, useRead } from './reads.js';
import { countRate, figure, whole } from './text.js';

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
  const progress = useRead(`v1/groups/${encodeURIComponent(group)}`).current?.progress;
  return progress ? html`<${Headline} progress=${progress} />` : null;
}

export const State = ({ of }) =>
  html`<span class=${toneOf(of)}>${sentence(of)} </span
    >${of.warnings.map((text) => html`<div class="bad" key=${text}>${text}</div>`)}`;
export const Name = ({ of }) =>
  html`<a href=${link('groups', of.group)}>${of.group} </a>
    ${KINDS[of.kind] && html`<span class="soft">${KINDS[of.kind]}</span>`}`;

export const GroupTable = ({ rows }) =>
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
            <td class="number">${figure(each, 'lag')}</td>
          </tr>`,
      )}
    </tbody>
  </table>`;

// The groups that need attention most. With `all`, also those that are caught up.
export function UrgentGroups({ all = false }) {
  const poll = useRead(`v1/group-lags?limit=${URGENT_SHOWN}`);
  return html`<${Loaded} of=${poll}>
    ${({ groups, total, has_all_groups: hasAll }) => {
      const rows = groups.filter(
        (each) =>
          each.kind !== 'retries' &&
          (all || each.lag > 0 || each.warnings.length > 0 || each.status === 'out-of-range'),
      );
      return html`${!hasAll && html`<${MissingGroups} />`}
      ${
        rows.length > 0
          ? html`<${GroupTable} rows=${rows} />`
          : hasAll &&
            html`<${Nothing} noun=${all ? 'groups' : 'groups with lag'}
              ><p class="soft none">${all ? 'No groups yet.' : 'No group has lag.'}</p><//
            >`
      }
      ${
        rows.length === URGENT_SHOWN &&
        total > URGENT_SHOWN &&
        html`<p><a href=${link('groups')}>All ${whole(total)} groups</a></p>`
      }`;
    }}
  <//>`;
}
