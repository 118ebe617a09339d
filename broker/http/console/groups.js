import {
  Action,
  Confirm,
  Loaded,
  PAGE_ROWS,
  Paged,
  Stat,
  go,
  html,
  link,
  usePoll,
  useRefusal,
  useState,
} from './parts.js';
import { send } from './api.js';
import { GroupHistory } from './history.js';
import { Seek, Skip, recordLink } from './offsets.js';
import { Jobs } from './queues.js';
import { Headline, MissingGroups, Name, State, lagOf, moment, span, toneOf } from './readers.js';
import { countRate, whole } from './text.js';

export function Groups({ query, setQuery }) {
  const poll = usePoll('v1/groups');
  const lags = usePoll('v1/group-lags');
  const match = query.match || '';
  const measured = new Map((lags.data?.groups || []).map((each, rank) => [each.group, { ...each, rank }]));
  const rank = (each) => measured.get(each.group)?.rank ?? measured.size;
  const hasAll = lags.data?.has_all_groups && !lags.error;
  return html`<h1>Groups</h1>
    <div class="tools">
      <label class="wide">
        Filter<input
          id="filter"
          type="search"
          value=${match}
          onInput=${(event) => setQuery({ match: event.target.value })}
        />
      </label>
    </div>
    <${Loaded} of=${poll}>
      ${({ groups, unanswered }) => {
        const found = groups
          .filter((each) => each.group.toLowerCase().includes(match.toLowerCase()))
          .sort((a, b) => rank(a) - rank(b));
        const row = (each, progress) =>
          html`<tr class="row" key=${each.group}>
            <td><${Name} of=${progress ?? each} /></td>
            <td>
              ${
                progress
                  ? html`<${State} of=${progress} />`
                  : html`<span class="soft">${hasAll ? 'no offsets yet' : 'unknown'}</span>`
              }
            </td>
            <td class="soft small">${each.type}</td>
            <td class="small state">${each.state}</td>
            <td class="number small">${whole(each.members)}</td>
            <td class="number">
              ${progress ? lagOf(progress) : html`<span class="soft">${hasAll ? '–' : 'unknown'}</span>`}
            </td>
          </tr>`;
        return html`${unanswered.map(
          (each) => html`<p class="note" key=${each.node}>The groups of n${each.node} are missing: ${each.problem}</p>`,
        )}
        ${unanswered.length === 0 && lags.data?.has_all_groups === false && html`<${MissingGroups} />`}
        ${
          found.length === 0
            ? unanswered.length === 0 &&
              html`<p class="empty">
                ${match ? 'No group matches.' : 'No groups yet. A group is created when a consumer joins it.'}
              </p>`
            : html`<${Paged} key=${match} rows=${found} noun="groups">
                ${(page) =>
                  html`<table class="words readers">
                    <thead>
                      <tr>
                        <th>Group</th>
                        <th>Progress</th>
                        <th class="small">Type</th>
                        <th class="small">State</th>
                        <th class="number small">Members</th>
                        <th class="number">Lag</th>
                      </tr>
                    </thead>
                    <tbody>
                      ${page.map((each) => row(each, measured.get(each.group)))}
                    </tbody>
                  </table>`}
              <//>`
        }`;
      }}
    <//>`;
}

const PARTITIONS_SHOWN = 12;

function assignment(partitions) {
  if (partitions === null) return 'unknown';
  const more = partitions.length - PARTITIONS_SHOWN;
  return (partitions.slice(0, PARTITIONS_SHOWN).join(', ') || 'none') + (more > 0 ? ` and ${whole(more)} more` : '');
}

// If the partitions need several pages, the first one has those that need attention most.
const isStuck = (row) => ['stuck', 'blocked'].includes(row.progress.status);
const mostLagFirst = (partitions) =>
  partitions.length > PAGE_ROWS
    ? [...partitions].sort((a, b) => isStuck(b) - isStuck(a) || (b.lag ?? -1) - (a.lag ?? -1))
    : partitions;
const age = ({ behind_s: seconds, unknown }) => (seconds === 0 ? (unknown ? 'unknown' : 'none') : span(seconds));

function Facts({ group: { progress, members, state } }) {
  const catchUp = progress.catch_up_s === null ? '–' : span(progress.catch_up_s);
  return html`<dl class="facts">
    <${Stat} name="Lag" value=${lagOf(progress)} />
    <${Stat} name="Oldest unread" value=${(progress.unknown && progress.behind_s ? 'at least ' : '') + age(progress)} />
    <${Stat} name="Read" value=${countRate(progress.read_per_s)} />
    <${Stat} name="Written" value=${countRate(progress.written_per_s)} />
    <${Stat}
      name=${progress.status === 'stuck' ? 'Last progress of any partition' : 'Last progress'}
      value=${progress.progress_ms === null ? 'unknown' : moment(progress.progress_ms)}
    />
    <${Stat} name="Time to catch up" value=${catchUp} /> <${Stat} name="State" value=${state} />
    <${Stat} name="Members" value=${whole(members.length)} />
  </dl>`;
}

function Partitions({ group, rows, refusal, open }) {
  let unowned = group.members.some((each) => each.partitions === null) ? 'unknown' : 'unassigned';
  if (group.type === 'share' && group.members.length > 0) unowned = 'shared';
  const members = new Map(group.members.map((each) => [each.member, each]));
  const consumer = (member) =>
    html`<span class="mono" title=${member.member}>${member.instance || member.client || member.member}</span>
      <span class="soft">${member.host}</span>`;
  return html`<table id="partitions" class="words">
    <thead>
      <tr>
        <th>Partition</th>
        <th class="number small">Committed</th>
        <th class="number small">End offset</th>
        <th class="number">Lag</th>
        <th class="number">Oldest</th>
        <th class="number small">Read</th>
        <th class="small">Consumer</th>
        <td></td>
      </tr>
    </thead>
    <tbody>
      ${rows.map((row) => {
        const { progress } = row;
        const name = `${row.topic}-${row.partition}`;
        return html`<tr class="row" key=${name}>
          <td>
            <a href=${link('topics', row.topic)}>${name}</a>
            ${
              !['caught-up', 'behind'].includes(progress.status) &&
              html`<div class=${toneOf(progress)}>
                ${progress.status}${progress.since_ms !== null && ` since ${moment(progress.since_ms)}`}
              </div>`
            }
            ${progress.expired > 0 && html`<div class="bad">${whole(progress.expired)} deleted unread</div>`}
          </td>
          <td class="number small">${row.committed ?? 'none'}</td>
          <td class="number small">${row.end ?? 'unknown'}</td>
          <td class=${`number ${row.lag > 0 ? 'warn' : ''}`}>${whole(row.lag)}</td>
          <td class="number">
            ${
              progress.first === null
                ? age(progress)
                : html`<a href=${recordLink(row, progress.first)} title="Show this record">${age(progress)}</a>`
            }
          </td>
          <td class="number small">${countRate(progress.read_per_s)}</td>
          <td class="small">
            ${members.has(row.member) ? consumer(members.get(row.member)) : html`<span class="soft">${unowned}</span>`}
          </td>
          <td class="number actions">
            ${
              progress.first !== null &&
              group.type !== 'share' &&
              html`<${Action}
                refusal=${refusal}
                onClick=${() => open({ kind: 'skip', row })}
                aria-label=${`Skip one record of ${name}`}
              >
                Skip
              <//>`
            }
            <${Action} refusal=${refusal} onClick=${() => open({ kind: 'seek', row })} aria-label=${`Reset ${name}`}>
              Reset
            <//>
          </td>
        </tr>`;
      })}
    </tbody>
  </table>`;
}

const Details = ({ group, refusal, open }) =>
  html` ${
    group.partitions.length > 0 &&
    html`<section>
      <h2>Partitions</h2>
      <${Paged} rows=${mostLagFirst(group.partitions)} noun="partitions, by lag">
        ${(page) => html`<${Partitions} group=${group} rows=${page} refusal=${refusal} open=${open} />`}
      <//>
    </section>`
  }
  ${
    group.members.length > 0 &&
    html`<section>
      <h2>Members</h2>
      <${Paged} rows=${group.members} noun="members">
        ${(page) =>
          html`<table id="members" class="words">
            <thead>
              <tr>
                <th>Client</th>
                <th class="small">Member</th>
                <th>Host</th>
                <th>Partitions</th>
              </tr>
            </thead>
            <tbody>
              ${page.map(
                (each) =>
                  html`<tr key=${each.member}>
                    <td class="mono">${each.instance || each.client || each.member}</td>
                    <td class="mono soft small">${each.member}</td>
                    <td>${each.host || 'unknown'}</td>
                    <td>${assignment(each.partitions)}</td>
                  </tr>`,
              )}
            </tbody>
          </table>`}
      <//>
    </section>`
  }
  ${
    group.type === 'share' &&
    html`<section>
      <${Paged} rows=${[...new Set(group.partitions.map((row) => row.topic))]} noun="topics" size=${5}>
        ${(page) => page.map((topic) => html`<${Jobs} key=${topic} topic=${topic} group=${group.group} />`)}
      <//>
    </section>`
  }`;

export function Group({ name }) {
  const poll = usePoll(`v1/groups/${encodeURIComponent(name)}`);
  const ofSeek = useRefusal('read', `group:${name}`);
  const ofDelete = useRefusal('delete', `group:${name}`);
  const [dialog, setDialog] = useState(null);
  const close = () => setDialog(null);
  const group = poll.data;
  return html`<div>
    <div class="head">
      <h1>${name}</h1>
      <${Action} refusal=${ofSeek} onClick=${() => setDialog({ kind: 'seek', row: null })}>Reset offsets <//>
      <${Action} refusal=${ofDelete} class="danger" onClick=${() => setDialog({ kind: 'delete' })}>Delete<//>
    </div>
    <div>
      ${
        poll.error?.status >= 500 &&
        html`<p class="headline warn">Its progress is unknown, because its coordinator cannot respond.</p>`
      }
      <${Loaded} of=${poll}>
        ${() =>
          group.progress === null
            ? html`<p class="headline">This group has committed nothing yet.</p>
                <dl class="facts">
                  <${Stat} name="State" value=${group.state} />
                  <${Stat} name="Members" value=${whole(group.members.length)} />
                </dl>`
            : html`<${Headline} progress=${group.progress} /> <${Facts} group=${group} />`}
      <//>
    </div>
    <${GroupHistory} group=${name} />
    ${
      group &&
      html`<div class=${poll.error ? 'stale' : ''}>
        <${Details} group=${group} refusal=${ofSeek} open=${setDialog} />
      </div>`
    }
    ${
      group &&
      dialog?.kind === 'seek' &&
      html`<${Seek} group=${group} row=${dialog.row} close=${close} done=${poll.refresh} />`
    }
    ${
      group &&
      dialog?.kind === 'skip' &&
      html`<${Skip} group=${group} row=${dialog.row} close=${close} done=${poll.refresh} />`
    }
    ${
      dialog?.kind === 'delete' &&
      html`<${Confirm}
        title=${`Delete ${name}?`}
        name=${name}
        action="Delete the group"
        command=${`ottla group rm ${name}`}
        close=${close}
        run=${async () => {
          await send('DELETE', `v1/groups/${encodeURIComponent(name)}`);
          go('groups');
        }}
      >
        <p>
          Its committed offsets, or its progress in queues, are deleted. Its next consumers then skip or repeat records.
          The topics keep their records.
        </p>
        <p>
          The progress in queues is gone for good. To bring offsets back: <code>ottla group seek ${name} --undo</code>
        </p>
      <//>`
    }
  </div>`;
}
