// The first screen of a user who may not describe the cluster: the topics and groups that it may see.
import { link } from './address.js';
import { html } from './preact.js';
import { Finding } from './problems.js';
import { UrgentGroups } from './readers.js';
import { Loaded, useRead, useRefusal } from './reads.js';
import { bytes, counted, figure, rate } from './text.js';

const TOPICS_SHOWN = 10;

export function TeamOverview() {
  const poll = useRead(`v1/topics?sort=-records_per_s&limit=${TOPICS_SHOWN}`);
  // A user who may see nothing would be refused.
  const found = useRead(useRefusal('describe', 'topic') === '' ? 'v1/problems' : null);
  return html`<h1>Overview</h1>
    <p class="soft">These are the topics and groups that you may see.</p>
    ${
      found.status !== 'loading' &&
      html`<${Loaded} of=${found}
        >${({ problems, unexamined }) =>
          html`${problems.map((each) => html`<${Finding} of=${each} />`)}
          ${unexamined.length > 0 && html`<p class="soft">Not examined for problems: ${unexamined.join(', ')}.</p>`}`}<//
      >`
    }
    <h2>Your groups</h2>
    <${UrgentGroups} all />
    <h2>Your topics</h2>
    <${Loaded} of=${poll}>
      ${({ topics, total }) =>
        total === 0
          ? html`<p class="empty">
              No topics yet. An administrator gives a team its names with:
              <code>ottla acl grant USER team 'PREFIX*'</code>
            </p>`
          : html`<table>
                <thead>
                  <tr>
                    <th>Topic</th>
                    <th class="number">Records</th>
                    <th class="number">Records in</th>
                    <th class="number small">Size</th>
                  </tr>
                </thead>
                <tbody>
                  ${topics.map(
                    (row) =>
                      html`<tr class="row" key=${row.topic}>
                        <td>
                          <a href=${link('topics', row.topic)}>${row.topic} </a
                          >${row.leaderless > 0 && html`<div class="bad">${row.leaderless} offline</div>`}
                        </td>
                        <td class="number">${figure(row, 'records')}</td>
                        <td class="number">${rate(row.records_per_s)}</td>
                        <td class="number small">${figure(row, 'bytes', bytes)}</td>
                      </tr>`,
                  )}
                </tbody>
              </table>
              ${total > topics.length && html`<p><a href=${link('topics')}>All ${counted(total, 'topic')}</a></p>`}`}
    <//>`;
}
