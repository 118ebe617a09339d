import { go, link } from './address.js';
import { send } from './api.js';
import { Form, shell } from './form.js';
import { GroupHistory } from './history.js';
import { Filter, PAGE_ROWS, Paged } from './lists.js';
import { Seek, Skip, recordLink } from './offsets.js';
import { Action, Stat } from './parts.js';
import { html, useState } from './preact.js';
import { Jobs } from './queues.js';
import { Headline, MissingGroups, Name, State, moment, span, toneOf } from './readers.js';
import { Loaded, Nothing, classOf, useRead, useRefusal } from './reads.js';
import { countRate, figure, whole } from './text.js';

export function Groups({ query, setQuery }) {
  const poll = useRead('v1/groups');
  const lags = useRead('v1/group-lags');
  const match = query.match || '';
  const measured = new Map((lags.current?.groups ?? []).map((each, rank) => [each.group, { ...each, rank }]));
  const rank = (each) => measured.get(each.group)?.rank ?? measured.size;
  const noOffsets = useRefusal('describe', 'topic:*') ? 'no offsets in topics that you may see' : 'no offsets yet';
  const hasAll = lags.current?.has_all_groups;
  return html`<h1>Groups</h1>
    <div class="tools">
      <${Filter} query=${query} setQuery=${setQuery} />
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
                  : html`<span class="soft">${hasAll ? noOffsets : 'unknown'}</span>`
              }
            </td>
            <td class="soft small">${each.type}</td>
            <td class="small state">${each.state}</td>
            <td class="number small">${whole(each.members)}</td>
            <td class="number">
              ${progress ? figure(progress, 'lag') : html`<span class="soft">${hasAll ? '–' : 'unknown'}</span>`}
            </td>
          </tr>`;
        return html`${unanswered.map(
          (each) => html`<p class="note" key=${each.node}>The groups of n${each.node} are missing: ${each.problem}</p>`,
        )}
        ${unanswered.length === 0 && lags.current?.has_all_groups === false && html`<${MissingGroups} />`}
        ${
          found.length === 0
            ? unanswered.length === 0 &&
              html`<${Nothing} noun=${match ? 'matching groups' : 'groups'}
                ><p class="empty">
                  ${match ? 'No group matches.' : 'No groups yet. A group is created when a consumer joins it.'}
                </p><//
              >`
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
    <${Stat} name="Lag" value=${figure(progress, 'lag')} />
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

// While a consumer runs, a partition that is only behind has no bad record. It may wait for one that has.
const maySkip = (group, progress) =>
  progress.first !== null && group.type !== 'share' && !(progress.status === 'behind' && group.members.length > 0);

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
            ${progress.waits_for_member && html`<div class="soft">waits for its consumer</div>`}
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
              maySkip(group, progress) &&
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

const Details = ({ group, refusal, open }) => html`
  ${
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
`;

const Queues = ({ group }) =>
  html`<section class="queues">
    <${Paged} rows=${[...new Set(group.partitions.map((row) => row.topic))]} noun="topics" size=${5}>
      ${(page) => page.map((topic) => html`<${Jobs} key=${topic} topic=${topic} group=${group.group} />`)}
    <//>
  </section>`;

const Summary = ({ group }) =>
  group.progress === null
    ? html`<p class="headline none">This group has committed nothing yet.</p>
        <dl class="facts">
          <${Stat} name="State" value=${group.state} /> <${Stat} name="Members" value=${whole(group.members.length)} />
        </dl>`
    : html`<${Headline} progress=${group.progress} /> <${Facts} group=${group} />`;

const Delete = ({ name, close }) =>
  html`<${Form}
    title=${`Delete ${name}?`}
    confirm=${name}
    action="Delete the group"
    danger
    command=${`ottla group rm ${shell(name)}`}
    close=${close}
    run=${() => send('DELETE', `v1/groups/${encodeURIComponent(name)}`)}
    leave=${() => go('groups')}
  >
    <p>
      Its committed offsets, or its progress in queues, are deleted. Its next consumers then skip or repeat records. The
      topics keep their records.
    </p>
    <p>
      The progress in queues is gone for good. To bring offsets back:
      <code>ottla group seek ${shell(name)} --undo</code>
    </p>
  <//>`;

export function Group({ name }) {
  const poll = useRead(`v1/groups/${encodeURIComponent(name)}`);
  const ofSeek = useRefusal('read', `group:${name}`);
  const ofDelete = useRefusal('delete', `group:${name}`);
  const [dialog, setDialog] = useState(null);
  const close = () => setDialog(null);
  const group = poll.data;
  return html`<div>
    <div class="head">
      <h1>${name}</h1>
      ${
        group &&
        html`<${Action} refusal=${ofSeek} onClick=${() => setDialog({ kind: 'seek', row: null })}>Reset offsets<//>
          <${Action} refusal=${ofDelete} class="danger" onClick=${() => setDialog({ kind: 'delete' })}>Delete<//>`
      }
    </div>
    <div>
      ${
        poll.error?.status >= 500 &&
        html`<p class="headline warn">Its progress is unknown, because its coordinator cannot respond.</p>`
      }
      <${Loaded} of=${poll}>
        ${() => html`<${Summary} group=${group} /> ${group.type === 'share' && html`<${Queues} group=${group} />`}`}
      <//>
    </div>
    ${!poll.error?.isRefusal && html`<${GroupHistory} group=${name} />`}
    ${
      group && html`<div class=${classOf(poll)}><${Details} group=${group} refusal=${ofSeek} open=${setDialog} /></div>`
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
    ${dialog?.kind === 'delete' && html`<${Delete} name=${name} close=${close} />`}
  </div>`;
}
